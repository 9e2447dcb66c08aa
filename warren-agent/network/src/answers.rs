//! Attaches the program that answers for service names to containers' links.

use std::{net::IpAddr, sync::Arc};

use warren_agent_probes::{Answers, describe};

use super::{Network, attach::link_name, netlink::Filter};

impl Network {
    /// Sets the program that answers on containers' links, in place of any that an earlier agent has left there. Call
    /// it once, before containers are attached.
    pub async fn set_answers(&self, answers: Option<Arc<Answers>>) {
        self.changing().answers = answers;
        let owners = self.changing().owners.clone();
        for (container, addresses) in owners {
            let replace = async {
                match self.0.netlink.index(&link_name(&container)).await? {
                    Some(link) if !self.answer_on(link, &addresses).await => {
                        self.0.netlink.remove_filter(link, Filter::ANSWERS).await
                    }
                    _ => Ok(()),
                }
            };
            if let Err(error) = replace.await {
                tracing::error!(container, %error, "the kernel may give a container outdated DNS answers; restart it");
            }
        }
    }

    /// Has the kernel answer a container. Returns false if only the resolver does.
    pub(super) async fn answer_on(&self, link: u32, addresses: &[IpAddr]) -> bool {
        let answers = self.changing().answers.clone();
        let (Some(answers), Some(IpAddr::V4(address))) = (answers, addresses.first()) else { return false };
        let Some(stack) = self.stack_at((*address).into()) else { return false };
        if let Err(error) = answers.add_client(*address, link, &stack) {
            tracing::warn!(%address, error = describe(&error), "the kernel cannot answer a container's DNS queries");
            return false;
        }
        let Err(error) = self.0.netlink.set_filter(link, Filter::ANSWERS, answers.filter()).await else { return true };
        if !std::mem::replace(&mut self.changing().has_filter_failed, true) {
            tracing::warn!(
                %error,
                "service names resolve only while the agent runs; check that the kernel has sch_ingress and cls_bpf"
            );
        }
        false
    }
}
