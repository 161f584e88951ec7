//! Volumes in a real Kubernetes of three hosts. The model has 600 MB.

mod mounting;
mod rendering;
mod site;
mod surviving;

use std::time::Instant;

use dfnode_tests::lab::{Lab, Shape};
use dfnode_tests::registries::Registries;
use dfnode_tests::sizes::skips_long_form;
use dfnode_tests::{kubernetes, stores};

use self::site::Site;

type Step = fn(&mut Site<'_>);

#[test]
fn pods_mount_models_in_a_real_kubernetes() {
    // `stores::volumes` tests the driver without Kubernetes.
    if skips_long_form() {
        return;
    }
    let Some(_turn) = kubernetes::turn().filter(|_| stores::has_tools()) else {
        return;
    };
    let started = Instant::now();
    let mut lab = Lab::new(3, Shape::Unshaped, Shape::Unshaped);
    let registries = Registries::open(&mut lab);
    let mut site = Site::install(&lab, registries.storage());
    for (name, step) in named![
        mounting::six_pods_cost_one_copy,
        mounting::pods_without_the_right_get_nothing,
        mounting::a_further_pod_downloads_nothing,
        mounting::a_slow_download_shows_its_progress,
        mounting::root_cannot_change_a_volume,
        surviving::readers_outlive_a_kill_and_an_upgrade,
        surviving::a_pod_returns_after_a_reboot,
        surviving::the_driver_stays_while_a_pod_needs_it,
        surviving::the_last_pod_leaves_nothing,
    ] {
        eprintln!("{:>4} s: {name}", started.elapsed().as_secs());
        step(&mut site);
    }
    eprintln!("{:>4} s: done", started.elapsed().as_secs());
}
