//! Keeps track of what is left of the probes while the kernel refuses some of their programs.

use super::{
    Error,
    probe::{Part, Probe, Program},
};

/// The enabled probes that have not failed so far.
pub(super) struct Survivors {
    working: Vec<Survivor>,
    /// A message for each probe that has failed.
    failures: Vec<String>,
}

/// A probe that has not failed so far.
pub(super) struct Survivor {
    pub(super) probe: &'static Probe,
    /// The parts that the kernel has refused, each with the cause.
    refused: Vec<(&'static Part, Error)>,
}

impl Survivors {
    pub(super) fn new(probes: impl Iterator<Item = &'static Probe>) -> Self {
        Self { working: probes.map(|probe| Survivor { probe, refused: Vec::new() }).collect(), failures: Vec::new() }
    }

    pub(super) fn working(&self) -> impl Iterator<Item = &Survivor> {
        self.working.iter()
    }

    /// Takes a step with each probe. One whose step fails is handled as by [`Self::fail`].
    pub(super) fn each(&mut self, mut step: impl FnMut(&mut Survivor) -> Result<(), Error>) -> Result<(), Error> {
        let mut index = 0;
        while let Some(survivor) = self.working.get_mut(index) {
            let probe = survivor.probe;
            match step(survivor) {
                Ok(()) => index += 1,
                Err(error) => self.fail(probe, error)?,
            }
        }
        Ok(())
    }

    /// Continues without a probe, unless it is required.
    pub(super) fn fail(&mut self, probe: &Probe, error: Error) -> Result<(), Error> {
        if probe.is_required {
            return Err(error);
        }
        if let Some(index) = self.working.iter().position(|other| other.probe.name == probe.name) {
            self.working.remove(index);
            let error = error.explain();
            tracing::warn!(probe = probe.name, error, "an eBPF probe cannot be loaded; continuing without it");
            self.failures.push(format!("{}: {error}", probe.name));
        }
        Ok(())
    }

    /// Returns a message for each failed probe, and for each missing part of the others, which it also logs.
    pub(super) fn into_failures(mut self) -> Vec<String> {
        for (Part { name, loss, .. }, error) in self.working.iter().flat_map(|survivor| &survivor.refused) {
            let error = error.explain();
            tracing::warn!(probe = name, loss, error, "a part of an eBPF probe cannot be loaded; the rest runs");
            self.failures.push(format!("{name}: {loss}: {error}"));
        }
        self.failures
    }
}

impl Survivor {
    /// Loads its programs with this function, and the substitutes of each part for which that fails.
    pub(super) fn load(&mut self, mut load: impl FnMut(Program) -> Result<(), Error>) -> Result<(), Error> {
        let mut load_all = |programs: &[Program]| programs.iter().copied().try_for_each(&mut load);
        load_all(self.probe.programs)?;
        for part in self.probe.parts {
            if let Err(error) = load_all(part.programs) {
                load_all(part.substitutes)?;
                self.refused.push((part, error));
            }
        }
        Ok(())
    }

    /// Attaches the programs that [`Self::load`] has chosen with this function, those of the parts first.
    pub(super) fn attach(&mut self, mut attach: impl FnMut(Program) -> Result<(), Error>) -> Result<(), Error> {
        let mut attach_all = |programs: &[Program]| programs.iter().copied().try_for_each(&mut attach);
        for part in self.probe.parts {
            match attach_all(self.chosen(part)) {
                // Substitutes would not help: they have the same hooks.
                Err(error) if part.substitutes.is_empty() => self.refused.push((part, error)),
                attached => attached?,
            }
        }
        attach_all(self.probe.programs)
    }

    /// Returns the programs that it runs with.
    pub(super) fn programs(&self) -> impl Iterator<Item = Program> {
        self.probe.parts.iter().flat_map(|part| self.chosen(part)).chain(self.probe.programs).copied()
    }

    fn chosen(&self, part: &Part) -> &'static [Program] {
        let is_refused = self.refused.iter().any(|(refused, _)| refused.name == part.name);
        if is_refused { part.substitutes } else { part.programs }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{lifecycle, requests};

    /// Returns the programs that run and the names in the messages, if the kernel fails to load and to attach these.
    fn outcome(not_loaded: &[&str], not_attached: &[&str]) -> Result<(Vec<&'static str>, Vec<String>), Error> {
        let unless = |names: &[&str], program: Program| match names.contains(&program.name) {
            true => Err(Error::NotBuilt),
            false => Ok(()),
        };
        let mut survivors = Survivors::new([&lifecycle::PROBE, &requests::PROBE].into_iter());
        survivors.each(|survivor| survivor.load(|program| unless(not_loaded, program)))?;
        survivors.each(|survivor| survivor.attach(|program| unless(not_attached, program)))?;
        let programs = survivors.working().flat_map(Survivor::programs).map(|program| program.name).collect();
        let name = |message: String| message.split(':').next().unwrap_or_default().to_owned();
        Ok((programs, survivors.into_failures().into_iter().map(name).collect()))
    }

    #[test]
    fn if_one_direction_of_http2_is_refused_both_are_substituted() {
        let (mut programs, failures) = outcome(&["request_ingress"], &[]).expect("the required probe runs");
        programs.retain(|name| !name.starts_with("on_"));
        assert_eq!(
            programs,
            ["turns_egress", "turns_ingress", "request_sockets", "request_is_queued", "request_expire"]
        );
        assert_eq!(failures, ["http2"]);
    }

    #[test]
    fn a_probe_whose_substitutes_are_refused_too_fails_as_a_whole() {
        let (programs, failures) = outcome(&["request_egress", "turns_egress"], &[]).expect("the required probe runs");
        assert!(programs.iter().all(|name| name.starts_with("on_")), "{programs:?}");
        assert_eq!(failures, ["requests"]);
    }

    #[test]
    fn a_required_probe_does_without_a_part_that_cannot_be_attached() {
        let (programs, failures) = outcome(&[], &["on_oom"]).expect("the required probe runs");
        assert!(programs.contains(&"on_exec") && !programs.contains(&"on_oom"), "{programs:?}");
        assert_eq!(failures, ["oom"]);
        assert!(outcome(&[], &["on_exec"]).is_err());
    }
}
