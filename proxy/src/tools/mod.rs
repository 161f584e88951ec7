//! The hubs, stores and package servers whose clients share through the proxy.

pub(crate) mod client_settings;
pub(crate) mod own_address;
pub(crate) mod packages;
mod server_url;

use dfnode_api::policy::Server;
use dfnode_node::outbound::HostPattern;
use dfnode_source::hubs::Hub;

pub use self::server_url::{HubUrl, ParseServerError, StoreUrl};
use crate::origin::Origin;
use crate::s3::StoreHost;

pub(crate) const HUGGING_FACE: &str = "https://huggingface.co";
const MODELSCOPE: &str = "https://modelscope.cn";
/// The hubs that are known without any setting.
const PUBLIC_HUBS: [(Hub, &str); 3] = [
    (Hub::HuggingFace, HUGGING_FACE),
    (Hub::ModelScope, MODELSCOPE),
    (Hub::ModelScope, "https://www.modelscope.cn"),
];
/// The paths at which the proxy's listener stands for a hub.
pub const HUB_PATH: &str = "/hf";
/// The same for ModelScope.
pub const MODELSCOPE_PATH: &str = "/modelscope";

/// What the proxy shares besides images and the URLs that match a rule.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Tools {
    /// The hub behind [`HUB_PATH`]. Default: huggingface.co.
    pub hub: Option<HubUrl>,
    /// The hub behind [`MODELSCOPE_PATH`]. Default: modelscope.cn.
    pub modelscope: Option<HubUrl>,
    /// The S3 stores whose objects are shared. Default: none.
    pub stores: Vec<StoreUrl>,
    /// Whether the files of package managers are shared. Default: no.
    pub packages: bool,
}

/// A hub and where it is.
#[derive(Debug, Clone)]
pub(crate) struct HubSite {
    pub(crate) hub: Hub,
    pub(crate) origin: Origin,
    /// Empty, or segments that each begin with a slash.
    pub(crate) prefix: String,
    /// The whole URL, without a final `/`.
    pub(crate) endpoint: String,
}

impl HubSite {
    pub(crate) fn new(hub: Hub, url: &HubUrl) -> Self {
        Self {
            hub,
            origin: url.origin.clone(),
            prefix: url.path.clone(),
            endpoint: url.to_string(),
        }
    }
}

/// [`Tools`], prepared for lookups.
#[derive(Debug)]
pub(crate) struct ServerIndex {
    /// Those behind the listener's two paths come first.
    hubs: Vec<HubSite>,
    pub(crate) stores: Vec<StoreHost>,
    pub(crate) packages: bool,
    /// The hosts to intercept.
    pub(crate) hosts: Vec<HostPattern>,
}

impl ServerIndex {
    /// Pods cannot be expected to trust the node's authority, so for them only a hub that was named is intercepted.
    pub(crate) fn of(tools: &Tools, is_for_pods: bool) -> Self {
        let public = |hub, url: &str| HubSite::new(hub, &url.parse().expect("the URL is constant"));
        let named = [
            (Hub::HuggingFace, &tools.hub, HUGGING_FACE),
            (Hub::ModelScope, &tools.modelscope, MODELSCOPE),
        ];
        let (mut hubs, mut hosts) = (Vec::new(), Vec::new());
        for (hub, url, usual) in named {
            let site = url.as_ref().map(|url| HubSite::new(hub, url));
            hosts.extend(site.iter().map(|site| site.origin.authority.to_string()));
            hubs.push(site.unwrap_or_else(|| public(hub, usual)));
        }
        hubs.extend(PUBLIC_HUBS.map(|(hub, url)| public(hub, url)));
        if !is_for_pods {
            hosts.extend(hubs.iter().map(|site| site.origin.authority.to_string()));
        }
        let stores: Vec<_> = tools.stores.iter().flat_map(StoreHost::all_of).collect();
        hosts.extend(stores.iter().map(StoreHost::hosts));
        if tools.packages {
            hosts.extend(packages::hosts().map(str::to_owned));
        }
        Self {
            hubs,
            stores,
            packages: tools.packages,
            hosts: hosts.iter().filter_map(|host| host.parse().ok()).collect(),
        }
    }

    /// The listener's paths, each with its hub.
    pub(crate) fn endpoints(&self) -> [(&'static str, &HubSite); 2] {
        [(HUB_PATH, &self.hubs[0]), (MODELSCOPE_PATH, &self.hubs[1])]
    }

    /// The hubs and stores, each with the scheme of its names.
    pub(crate) fn named(&self) -> Vec<Server> {
        let hubs = self.hubs.iter().map(|site| match site.hub {
            Hub::HuggingFace => ("hf", &site.endpoint),
            Hub::ModelScope => ("modelscope", &site.endpoint),
        });
        let all = hubs.chain(self.stores.iter().map(|store| ("s3", &store.endpoint)));
        all.filter_map(|(scheme, url)| Some((scheme, url.parse().ok()?)))
            .collect()
    }

    pub(crate) fn hubs_at<'a>(&'a self, origin: &'a Origin) -> impl Iterator<Item = &'a HubSite> {
        self.hubs.iter().filter(move |site| site.origin == *origin)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::origin::Authority;

    #[test]
    fn only_named_hubs_are_intercepted_for_pods() {
        let mut tools = Tools::default();
        let of_packages = packages::hosts().last().unwrap();
        let is_intercepted = |tools: &Tools, is_for_pods, host| {
            let host = Authority::parse(host, Some(443)).unwrap();
            let hosts = ServerIndex::of(tools, is_for_pods).hosts;
            hosts.iter().any(|pattern| pattern.matches(&host))
        };
        assert!(is_intercepted(&tools, false, "huggingface.co"));
        assert!(!is_intercepted(&tools, true, "huggingface.co"));
        assert!(!is_intercepted(&tools, false, of_packages));
        tools.hub = "https://huggingface.co".parse().ok();
        tools.packages = true;
        assert!(is_intercepted(&tools, true, "huggingface.co"));
        assert!(is_intercepted(&tools, false, of_packages));
    }
}
