//! Providers of series that are created outside the OpenTelemetry SDK.

use std::sync::Arc;

use crate::{series::Series, set::SeriesSet};

/// Provides series to an endpoint, computed at every scrape.
pub trait Source: Send + Sync {
    /// Returns the current series.
    fn collect(&self) -> Vec<Series>;

    /// Whether it has all its series. Otherwise, those that appear later may have old counts.
    fn is_complete(&self) -> bool {
        true
    }

    /// Returns further series, which are too many to be copied for each scrape. No two sets may have the same one.
    fn shared(&self) -> Vec<SeriesSet> {
        Vec::new()
    }
}

impl<S: Source + ?Sized> Source for Arc<S> {
    fn collect(&self) -> Vec<Series> {
        (**self).collect()
    }

    fn shared(&self) -> Vec<SeriesSet> {
        (**self).shared()
    }

    fn is_complete(&self) -> bool {
        (**self).is_complete()
    }
}
