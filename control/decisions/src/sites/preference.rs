//! The order of the sites for one service.
use shoal_model::{MAX_SITES, Node, SiteId, Sites};
use std::time::Duration;

/// One for each site, and slot 0 for the nodes without a site.
const SLOTS: usize = MAX_SITES as usize + 1;

/// The slot of a node's site. A number from a later version counts as no site.
pub(crate) fn site_slot(node: &Node) -> u8 {
    node.site.as_ref().map_or(0, |site| slot_of(site.id))
}

fn slot_of(site: SiteId) -> u8 {
    if site.0 <= MAX_SITES { site.0 } else { 0 }
}

/// The sites at which a service has tasks or data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct SiteSet(u32);

impl SiteSet {
    pub(super) fn union(self, other: SiteSet) -> SiteSet {
        SiteSet(self.0 | other.0)
    }

    pub(crate) fn insert(&mut self, site: SiteId) {
        // Bit 0 stays clear: two nodes without a site need not be near each other.
        self.0 |= (1 << slot_of(site)) & !1;
    }

    pub(crate) fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(crate) fn contains(self, site: SiteId) -> bool {
        self.has_slot(slot_of(site))
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = SiteId> {
        (1..=MAX_SITES).map(SiteId).filter(move |site| self.contains(*site))
    }

    fn has_slot(self, slot: u8) -> bool {
        self.0 & (1 << slot) != 0
    }

    /// The round trip from another site to the nearest of these, if one has been measured.
    pub(crate) fn round_trip_from(self, sites: &Sites, from: SiteId) -> Option<Duration> {
        self.iter().filter_map(|site| sites.round_trip(from, site)).min()
    }
}

/// How badly each site suits a service. Only the order of these **distances** has a meaning.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SitePreference([u16; SLOTS]);

impl SitePreference {
    /// All sites are alike.
    pub(crate) const NONE: SitePreference = SitePreference([0; SLOTS]);
    /// Distances from this one up are those of sites without any partner.
    const ELSEWHERE: u16 = 1 << 13;
    /// Partners of one kind that count. Their combinations stay below [`Self::ELSEWHERE`].
    const MAX_PARTNERS: usize = 63;

    /// Prefers the sites that lack the fewest `anchors`, and among those the fewest `others`. No
    /// measured time is part of this order, so jitter cannot change it.
    pub(super) fn by_partners(anchors: &[SiteSet], others: &[SiteSet]) -> Option<SitePreference> {
        if anchors.is_empty() && others.is_empty() {
            return None;
        }
        let partners = anchors.iter().chain(others).copied();
        let with_partners = partners.fold(SiteSet::default(), SiteSet::union);
        Some(SitePreference(std::array::from_fn(|slot| {
            let slot = slot as u8;
            if !with_partners.has_slot(slot) {
                return Self::ELSEWHERE;
            }
            let missing = |partners: &[SiteSet]| {
                let counted = partners.iter().take(Self::MAX_PARTNERS);
                counted.fold(0, |missing, sites| missing + u16::from(!sites.has_slot(slot)))
            };
            missing(anchors) * (Self::MAX_PARTNERS as u16 + 1) + missing(others)
        })))
    }

    /// Orders the sites without any partner by their round trip to the best one.
    pub(super) fn with_fallbacks(mut self, sites: &Sites) -> SitePreference {
        let all = (1..=MAX_SITES).map(SiteId);
        let Some(best) = all.min_by_key(|site| self.of_site(*site)) else { return self };
        let mut distances = self.0.map(|own| if own == Self::ELSEWHERE { u16::MAX } else { own });
        for (_, site) in sites.landmarks() {
            if self.of_site(site.id) == Self::ELSEWHERE
                && let Some(round_trip) = sites.round_trip(best, site.id)
                && let Ok(milliseconds) = u16::try_from(round_trip.as_millis())
            {
                distances[usize::from(slot_of(site.id))] =
                    Self::ELSEWHERE.saturating_add(milliseconds);
            }
        }
        self.0 = distances;
        self
    }

    pub(crate) fn of_slot(&self, slot: u8) -> u16 {
        self.0[usize::from(slot)]
    }

    pub(crate) fn of_site(&self, site: SiteId) -> u16 {
        self.of_slot(slot_of(site))
    }

    pub(crate) fn of_node(&self, node: &Node) -> u16 {
        self.of_slot(site_slot(node))
    }
}
