//! The topology of a lab.

use std::sync::atomic::Ordering;

use super::netns::{self, Netns};
use super::{FIRST_HOST, Host, LABS, Lab, SOURCE_INDEX, Shape, link, peer_name};

/// The links of the hosts (in order), of the source, and between the zones.
pub struct Layout {
    links: Vec<Shape>,
    source_link: Shape,
    /// For each zone after the first, the shapes of its trunk: into the zone, and out of it.
    trunks: Vec<(Shape, Shape)>,
    /// The hosts are in this zone and those after it.
    first_host_zone: usize,
}

impl Layout {
    /// `hosts` hosts with a link of shape `link` each, and a source behind `source_link`, at one switch.
    pub fn new(hosts: usize, link: Shape, source_link: Shape) -> Self {
        Self {
            links: vec![link; hosts],
            source_link,
            trunks: Vec::new(),
            first_host_zone: 0,
        }
    }

    /// Gives the last `count` hosts another link.
    pub fn last(mut self, count: usize, link: Shape) -> Self {
        let others = self.links.len() - count;
        self.links[others..].fill(link);
        self
    }

    /// Assigns the hosts alternately to two zones, each with a switch of its own, and `trunk` between the switches. The
    /// source is in the first zone.
    pub fn in_two_zones(mut self, trunk: Shape) -> Self {
        self.trunks = vec![(trunk, trunk)];
        self
    }

    /// Assigns the hosts in turn to `sites` zones, and leaves the source alone in the first zone. Each site has a trunk to
    /// the source's switch, with the shape `down` into the site and `up` out of it.
    pub fn at_sites(mut self, sites: usize, down: Shape, up: Shape) -> Self {
        self.trunks = vec![(down, up); sites];
        self.first_host_zone = 1;
        self
    }

    /// Builds the lab.
    pub fn build(self) -> Lab {
        netns::sweep_dead_runs();
        let number = LABS.fetch_add(1, Ordering::Relaxed);
        let dir = tempfile::Builder::new()
            .prefix("dfnode-lab-")
            .tempdir()
            .unwrap();
        let mut switches = vec![new_switch(number, "switch")];
        for (zone, &(down, up)) in (1..).zip(&self.trunks) {
            let switch = new_switch(number, &format!("switch-{}", zone + 1));
            link::join(&switches[0], &switch, zone, down, up);
            switches.push(switch);
        }
        let host_zones = switches.len() - self.first_host_zone;
        let plug = |tag: &str, index: u16, shape: Shape, zone: usize| {
            Host::plug_in(number, tag, index, shape, &switches, zone, dir.path())
        };
        let hosts = (0u16..).zip(&self.links).map(|(index, link)| {
            let zone = self.first_host_zone + usize::from(index) % host_zones;
            plug(&peer_name(index), FIRST_HOST + index, *link, zone)
        });
        let lab = Lab {
            hosts: hosts.collect(),
            source: plug("source", SOURCE_INDEX, self.source_link, 0),
            switches,
            dir,
        };
        lab.publish_names();
        lab
    }
}

fn new_switch(number: u32, tag: &str) -> Netns {
    let switch = Netns::create(number, tag);
    link::make_bridge(&switch);
    switch
}
