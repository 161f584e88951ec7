//! Downloads on one host: options, output, and the sources and networks that they meet.

mod dfget;
mod just_published;
mod loopback_urls;
mod many_callers;
mod networks;
mod outages;
mod progress;
mod source_faults;
mod through_proxy;
mod upstream_proxy;
mod users_files;
mod values;
mod vary;
