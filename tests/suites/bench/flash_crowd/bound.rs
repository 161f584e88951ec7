//! The lower bound on the distribution time of any protocol.

/// The file size and link rates for a group of equal hosts. Rates are in payload bytes per second.
pub(crate) struct Capacities {
    /// F, in bytes.
    pub(crate) file: f64,
    /// us: the source's upload rate.
    pub(crate) source: f64,
    /// u and d: each host's upload and download rate.
    pub(crate) host: f64,
    /// t: the rate between the zones; infinite if all hosts of the group are in the source's zone.
    pub(crate) trunk: f64,
}

impl Capacities {
    /// max{F/us, F/d, F/t}, in seconds: the bound for the slowest host, with each host timed from its own start.
    ///
    /// The first host can get the file only from the source, and the first host of the second zone only over the trunk.
    pub(super) fn own_secs(&self) -> f64 {
        (self.file / self.source)
            .max(self.file / self.host)
            .max(self.file / self.trunk)
    }

    /// max{F/us, F/d, F/t, N·F/(us + N·u)}, in seconds, for `hosts` hosts that start at the same moment.
    pub(crate) fn crowd_secs(&self, hosts: f64) -> f64 {
        let together = hosts * self.file / (self.source + hosts * self.host);
        self.own_secs().max(together)
    }
}
