//! `warren schema`.

use crate::{
    error::Error,
    output::{self, Format},
};

pub(crate) fn run() -> Result<(), Error> {
    output::print_structured(Format::Json, &warren_manifest::json_schema()).map(drop)
}
