//! Converts overlays to and from the API.

use warren_spec::Overlay;

use crate::v1;

impl v1::Overlay {
    /// Returns the overlay that it names, if it is set.
    #[must_use]
    pub fn chosen(self) -> Option<Overlay> {
        match self {
            Self::Unspecified => None,
            Self::Wireguard => Some(Overlay::WireGuard),
            Self::Vxlan => Some(Overlay::Vxlan),
        }
    }
}

impl From<Overlay> for v1::Overlay {
    fn from(overlay: Overlay) -> Self {
        match overlay {
            Overlay::WireGuard => Self::Wireguard,
            Overlay::Vxlan => Self::Vxlan,
        }
    }
}
