//! The proxy's rows of the node's table of operations. The file of each request offers its handler.

use dfnode_node::ops::Survey;

use crate::pull_reports::{HostPulls, MemberPulls, ShowPulls, SurveyPulls};
use crate::tools::client_settings::{ShowTools, ToolsView};
use crate::user_accounting::{ShowUsage, Usage};

dfnode_node::operations! {
    "proxy-tools":  ShowTools   => ToolsView,         Use;
    "proxy-usage":  ShowUsage   => Usage,             Use;
    "proxy-pulls":  ShowPulls   => HostPulls,         Use;
    "survey-pulls": SurveyPulls => Survey<HostPulls>, Use;
    "member-pulls": MemberPulls => HostPulls,         Member;
}
