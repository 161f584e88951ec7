//! `dfnode top` on a terminal.

use dfnode_tests::cluster::Cluster;
use dfnode_tests::lab::{Lab, Shape, share_turn};
use dfnode_tests::terminal::Terminal;

#[test]
fn a_key_quits_and_restores_the_terminal() {
    let Some(_turn) = share_turn(&["tmux"]) else {
        return;
    };
    let lab = Lab::new(1, Shape::Unshaped, Shape::Unshaped);
    let cluster = Cluster::start(&lab);
    let terminal = Terminal::open(&cluster.nodes()[0]);
    terminal.enter("modes=$(stty -g); stty cols 40");
    for (key, input, hint, mark) in [
        ("q", "", "q quits", "a"),
        ("C-c", "", "q quits", "b"),
        ("C-c", "</dev/null", "Ctrl-C quits", "c"),
    ] {
        terminal.enter(&format!(
            "dfnode top {input} && [ $(stty -g) = $modes ]; echo {mark}=$?"
        ));
        let screen = terminal.shows(hint).replace([' ', '\n'], "");
        assert!(screen.contains("fromcaches"), "{screen}");
        terminal.press(key);
        terminal.shows(&format!("{mark}=0"));
    }
}
