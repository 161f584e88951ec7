//! The chart in a real Kubernetes of three hosts. All steps share one cluster, because its start is slow.
//!
//! The steps with faults, models and verdicts run only with `DFNODE_FULL=1`.

mod faults;
mod full_disks;
mod models;
mod new_hosts;
mod releases;
mod site;
mod uses;
mod wishes;

use std::time::Instant;

use dfnode_tests::kubernetes::{self, Kubernetes};
use dfnode_tests::lab::{Lab, Shape};
use dfnode_tests::registries::Registries;
use dfnode_tests::sizes::full;

use self::site::Site;

type Step = fn(&mut Site<'_>);

#[test]
fn the_chart_works_in_a_real_kubernetes() {
    let Some(_turn) = kubernetes::turn() else {
        return;
    };
    let started = Instant::now();
    let mut lab = Lab::new(3, Shape::Unshaped, Shape::Unshaped);
    // The registries' authority is only in the hosts' trust stores.
    let registries = Registries::open(&mut lab);
    let mut site = Site {
        cluster: Kubernetes::start(&lab, registries.storage()),
        registries,
        lab: &lab,
        hosts: lab.hosts(),
    };
    for (name, step) in steps() {
        eprintln!("{:>4} s: {name}", started.elapsed().as_secs());
        step(&mut site);
    }
    eprintln!("{:>4} s: done", started.elapsed().as_secs());
}

fn steps() -> Vec<(&'static str, Step)> {
    let mut steps = Vec::from(named![
        wishes::install_the_last_release,
        wishes::an_upgrade_brings_wishes_and_tls,
        wishes::no_problem_is_shown,
        wishes::the_console_works_over_tls,
        wishes::a_later_label_brings_the_pin,
        wishes::applied_manifests_end_only_the_charts_wishes,
        wishes::a_rollback_brings_them_back,
        wishes::remove_the_installation,
        releases::install,
        releases::a_packages_folder_gets_a_remedy,
        wishes::no_problem_is_shown,
        uses::nodes_take_their_hosts_zones,
        uses::three_pulls_cost_one_copy,
        uses::one_command_reports_on_all_hosts,
    ]);
    if full() {
        steps.extend(named![uses::verdicts_follow_the_hosts_configuration]);
    }
    steps.extend(named![
        uses::the_socket_and_tmp_are_usable,
        uses::a_pod_reaches_only_named_upstreams,
        uses::a_pod_runs_a_shared_image,
    ]);
    if full() {
        steps.extend(named![
            models::pods_share_a_model_by_one_variable,
            faults::the_cache_yields_to_other_writers,
            faults::a_node_that_cannot_serve_is_bypassed,
        ]);
    }
    steps.extend(named![
        releases::an_upgrade_that_loses_values_is_refused,
        releases::a_dry_run_advises_no_new_key,
        releases::a_typo_spares_the_old_pods,
        releases::no_pull_fails_during_an_upgrade,
        uses::new_pods_make_a_test_pull,
    ]);
    if full() {
        steps.extend(named![
            faults::a_hung_node_delays_a_pull_briefly,
            faults::pods_start_without_their_registry_and_hub,
            faults::no_host_was_under_disk_pressure,
        ]);
    }
    steps.extend(named![releases::uninstalling_restores_the_hosts]);
    steps
}
