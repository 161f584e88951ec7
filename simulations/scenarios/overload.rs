//! Slow processors and links cost a rollout only time.

use dfnode_simulations::Overload;

#[test]
fn overload_costs_only_time() {
    for seed in [2, 4, 15, 19, 22, 25, 36, 59, 175, 240] {
        let violations = Overload::of_seed(seed).violations();
        assert!(
            violations.is_empty(),
            "{violations:?}: cargo run --release -p dfnode-simulations -- overload --seed {seed}"
        );
    }
}
