//! The life cycle of a container on its node, as a pure state machine: events in, actions out. It does no I/O and reads
//! no clock.
//!
//! A state machine covers one run of a container, which is cleaned up when it has ended. A restart needs a new one.

use warren_proto::v1::SecretKind;

use crate::lease;

/// State of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Its image is being pulled, or its snapshot is being created.
    Preparing,
    /// The runtime creates and starts it.
    Starting,
    /// It runs.
    Running,
    /// It still runs, but gets no new requests, and is stopped soon.
    Draining,
    /// It was sent its stop signal.
    Stopping,
    /// It has ended, and is being cleaned up.
    Cleaning,
    /// It has been cleaned up.
    Gone,
}

/// How a container ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ending {
    /// It exited by itself with this code; 128 + signal if a signal ended it.
    Exited(i32),
    /// It exited with this code after it was sent its stop signal.
    Stopped(i32),
    /// It could not be run, and another attempt would fail too.
    Rejected(String),
    /// It failed, but another attempt may succeed.
    Failed(String),
    /// It was removed before it ran.
    Cancelled,
    /// It was stopped because the machine shuts down, and starts again with the next agent.
    Suspended,
}

/// An event in the life of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// It is not assigned to this node any more.
    Remove,
    /// Its image and snapshot are ready, or could not be prepared.
    Prepared(Result<(), Ending>),
    /// It runs, or could not be started.
    Started(Result<(), Ending>),
    /// Its first process exited.
    Exited(i32),
    /// It must be drained and stopped, for this reason: it is unhealthy or does not listen in time.
    Unhealthy(String),
    /// It has been drained.
    Drained,
    /// Its lease has expired: it must be stopped at once.
    Expired,
    /// The machine shuts down: it must be drained and stopped, and then has this ending. If it is still being prepared,
    /// it is suspended.
    Shutdown(Ending),
    /// Its process id was found, which was unknown when it was adopted. The worker handles this; the state machine
    /// ignores it.
    Found(u32),
    /// Values of secrets or configs have changed. The worker handles this; the state machine ignores it.
    Renewed(Vec<(SecretKind, String)>),
    /// Its stop timeout has expired.
    KillDue,
    /// It has been cleaned up.
    Cleaned,
}

/// What the worker has to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Pull the image, create the snapshot and the container's record in containerd.
    Prepare,
    /// Create and start the task in containerd.
    Start,
    /// Remove its endpoint, and raise [`Event::Drained`] once requests in progress have had time to finish.
    Drain,
    /// Send the stop signal, and raise [`Event::KillDue`] after the stop timeout.
    Stop,
    /// Send SIGKILL to all processes, and raise [`Event::KillDue`] again after a delay, in case they have not ended.
    Kill,
    /// Remove everything that is left of the container.
    Clean,
    /// Report its status to the manager.
    Report,
}

/// State machine of one container.
#[derive(Clone, Debug)]
pub struct Lifecycle {
    phase: Phase,
    removing: bool,
    /// Why the container is being stopped, unless it is being removed.
    unhealthy: Option<String>,
    /// The ending of a container that is being stopped for a shutdown.
    shutdown: Option<Ending>,
    ending: Option<Ending>,
}

impl Lifecycle {
    /// Creates the state machine of a newly assigned container, and its first actions.
    #[must_use]
    pub fn assigned() -> (Self, Vec<Action>) {
        (Self::in_phase(Phase::Preparing), vec![Action::Report, Action::Prepare])
    }

    /// Creates the state machine of a container that was found running, and its first actions.
    #[must_use]
    pub fn adopted() -> (Self, Vec<Action>) {
        (Self::in_phase(Phase::Running), vec![Action::Report])
    }

    /// Creates the state machine of a container that was found after its end, and its first actions.
    #[must_use]
    pub fn ended(ending: Ending) -> (Self, Vec<Action>) {
        let mut lifecycle = Self::in_phase(Phase::Cleaning);
        let actions = lifecycle.end(ending);
        (lifecycle, actions)
    }

    fn in_phase(phase: Phase) -> Self {
        Self { phase, removing: false, unhealthy: None, shutdown: None, ending: None }
    }

    /// Whether the container is being stopped because the machine shuts down.
    #[must_use]
    pub fn is_shutting_down(&self) -> bool {
        self.shutdown.is_some()
    }

    /// Returns the container's state.
    #[must_use]
    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// Returns why the container is being stopped; `None` if it runs or is being removed.
    #[must_use]
    pub fn unhealthy(&self) -> Option<&str> {
        self.unhealthy.as_deref()
    }

    /// Returns how the container ended; `None` if it has not.
    #[must_use]
    pub fn ending(&self) -> Option<&Ending> {
        self.ending.as_ref()
    }

    fn end(&mut self, ending: Ending) -> Vec<Action> {
        self.ending = Some(ending);
        self.phase = Phase::Cleaning;
        vec![Action::Report, Action::Clean]
    }

    fn drain(&mut self) -> Vec<Action> {
        self.phase = Phase::Draining;
        vec![Action::Drain]
    }

    fn stop(&mut self) -> Vec<Action> {
        self.phase = Phase::Stopping;
        vec![Action::Stop]
    }

    /// Handles an event and returns the actions that it requires. An event that does not fit the state is late, and is
    /// ignored.
    pub fn on(&mut self, event: Event) -> Vec<Action> {
        if event == Event::Remove {
            // It will not start again.
            self.shutdown = None;
        }
        match (self.phase, event) {
            (Phase::Preparing | Phase::Starting, Event::Remove) => {
                // Wait for the step in progress: its result decides how to continue.
                self.removing = true;
                Vec::new()
            }
            (Phase::Running | Phase::Draining, Event::Remove) => {
                self.unhealthy = None;
                self.stop()
            }
            (Phase::Preparing | Phase::Starting, Event::Shutdown(ending)) if !self.removing => {
                self.shutdown = Some(ending);
                Vec::new()
            }
            (Phase::Running, Event::Shutdown(ending)) => {
                self.shutdown = Some(ending);
                self.drain()
            }
            (Phase::Preparing, Event::Prepared(_)) if self.is_shutting_down() => self.end(Ending::Suspended),
            (Phase::Preparing, Event::Prepared(Ok(()))) if self.removing => self.end(Ending::Cancelled),
            (Phase::Preparing, Event::Prepared(Ok(()))) => {
                self.phase = Phase::Starting;
                vec![Action::Report, Action::Start]
            }
            (Phase::Preparing, Event::Prepared(Err(ending))) | (Phase::Starting, Event::Started(Err(ending))) => {
                let ending = self.shutdown.take().unwrap_or(ending);
                self.end(if self.removing { Ending::Cancelled } else { ending })
            }
            (Phase::Starting, Event::Started(Ok(()))) => {
                self.phase = Phase::Running;
                let mut actions = vec![Action::Report];
                if self.removing {
                    actions.extend(self.stop());
                } else if self.is_shutting_down() {
                    actions.extend(self.drain());
                }
                actions
            }
            (Phase::Running | Phase::Draining, Event::Exited(code)) => match self.shutdown.take() {
                // One that has completed need not run again.
                Some(ending) if code != 0 => self.end(ending),
                _ => self.end(Ending::Exited(code)),
            },
            (Phase::Running, Event::Unhealthy(why)) => {
                self.unhealthy = Some(why);
                self.drain()
            }
            (Phase::Draining, Event::Drained) => self.stop(),
            (Phase::Running | Phase::Draining, Event::Expired) => {
                self.unhealthy = Some(lease::EXPIRED.to_owned());
                let mut actions = vec![Action::Drain];
                actions.extend(self.stop());
                actions
            }
            (Phase::Stopping, Event::Remove) => {
                // From here on it is stopped because of its removal.
                self.unhealthy = None;
                Vec::new()
            }
            (Phase::Stopping, Event::Exited(code)) => match (self.unhealthy.take(), self.shutdown.take()) {
                (Some(why), _) => self.end(Ending::Failed(why)),
                (None, Some(ending)) => self.end(ending),
                (None, None) => self.end(Ending::Stopped(code)),
            },
            (Phase::Stopping, Event::KillDue) => vec![Action::Kill],
            (Phase::Cleaning, Event::Cleaned) => {
                self.phase = Phase::Gone;
                Vec::new()
            }
            _ => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn run(events: impl IntoIterator<Item = Event>) -> (Lifecycle, Vec<Action>) {
        let (mut lifecycle, mut actions) = Lifecycle::assigned();
        for event in events {
            actions.extend(lifecycle.on(event));
        }
        (lifecycle, actions)
    }

    #[test]
    fn a_container_that_ends_by_itself_is_cleaned_up() {
        use Action::{Clean, Prepare, Report, Start};
        let events = [Event::Prepared(Ok(())), Event::Started(Ok(())), Event::Exited(3), Event::Cleaned];
        let (lifecycle, actions) = run(events);
        assert_eq!(actions, [Report, Prepare, Report, Start, Report, Report, Clean]);
        assert_eq!((lifecycle.phase(), lifecycle.ending()), (Phase::Gone, Some(&Ending::Exited(3))));
    }

    #[test]
    fn an_unhealthy_container_is_drained_and_stopped_and_fails() {
        let begin = [Event::Prepared(Ok(())), Event::Started(Ok(())), Event::Unhealthy("no answer".to_owned())];
        let (lifecycle, actions) = run(begin.clone());
        assert_eq!((lifecycle.phase(), actions.last()), (Phase::Draining, Some(&Action::Drain)));
        let (lifecycle, actions) = run(begin.clone().into_iter().chain([Event::Drained, Event::Exited(0)]));
        assert!(actions.contains(&Action::Stop));
        assert_eq!(lifecycle.ending(), Some(&Ending::Failed("no answer".to_owned())));
        let (lifecycle, _) = run(begin.into_iter().chain([Event::Remove, Event::Exited(0)]));
        assert_eq!(lifecycle.ending(), Some(&Ending::Stopped(0)), "it was removed meanwhile");
        let (lifecycle, actions) = run([Event::Prepared(Ok(())), Event::Started(Ok(())), Event::Expired]);
        assert_eq!((lifecycle.phase(), actions.last()), (Phase::Stopping, Some(&Action::Stop)), "not drained first");
    }

    #[test]
    fn a_container_that_ignores_its_signal_is_killed() {
        let events = [
            Event::Prepared(Ok(())),
            Event::Started(Ok(())),
            Event::Remove,
            Event::KillDue,
            Event::KillDue,
            Event::Exited(137),
        ];
        let (lifecycle, actions) = run(events);
        assert_eq!(actions.iter().filter(|action| **action == Action::Stop).count(), 1);
        assert_eq!(actions.iter().filter(|action| **action == Action::Kill).count(), 2);
        assert_eq!(lifecycle.ending(), Some(&Ending::Stopped(137)));
    }

    #[test]
    fn a_container_removed_while_starting_is_stopped() {
        let (lifecycle, actions) = run([Event::Remove, Event::Prepared(Ok(()))]);
        assert_eq!((lifecycle.phase(), lifecycle.ending()), (Phase::Cleaning, Some(&Ending::Cancelled)));
        assert!(!actions.contains(&Action::Start));

        let (lifecycle, actions) = run([Event::Prepared(Ok(())), Event::Remove, Event::Started(Ok(()))]);
        assert_eq!(lifecycle.phase(), Phase::Stopping);
        assert_eq!(actions.last(), Some(&Action::Stop));
    }

    #[test]
    fn a_shutdown_suspends_a_container_unless_it_completes_or_is_removed() {
        use Event::{Drained, Exited, Prepared, Remove, Started};
        let failed = || Ending::Failed("a job".to_owned());
        let (suspend, fail) = (|| Event::Shutdown(Ending::Suspended), || Event::Shutdown(failed()));
        let running = |more: Vec<Event>| [vec![Prepared(Ok(())), Started(Ok(()))], more].concat();
        for (events, ending) in [
            (running(vec![suspend(), Drained, Exited(0)]), Ending::Suspended),
            (running(vec![suspend(), Exited(1)]), Ending::Suspended),
            (running(vec![suspend(), Exited(0)]), Ending::Exited(0)),
            (running(vec![suspend(), Drained, Remove, Exited(0)]), Ending::Stopped(0)),
            (running(vec![Remove, suspend(), Exited(0)]), Ending::Stopped(0)),
            (running(vec![fail(), Drained, Exited(0)]), failed()),
            (vec![fail(), Prepared(Err(Ending::Cancelled))], Ending::Suspended),
            (vec![Remove, suspend(), Prepared(Ok(()))], Ending::Cancelled),
            (vec![Prepared(Ok(())), suspend(), Started(Ok(())), Drained, Exited(0)], Ending::Suspended),
        ] {
            assert_eq!(run(events.clone()).0.ending(), Some(&ending), "{events:?}");
        }
    }

    fn event() -> impl Strategy<Value = Event> {
        prop_oneof![
            Just(Event::Remove),
            Just(Event::Prepared(Ok(()))),
            Just(Event::Prepared(Err(Ending::Failed(String::new())))),
            Just(Event::Started(Ok(()))),
            Just(Event::Started(Err(Ending::Failed(String::new())))),
            (0..256).prop_map(Event::Exited),
            Just(Event::Unhealthy(String::new())),
            Just(Event::Drained),
            Just(Event::Expired),
            Just(Event::Shutdown(Ending::Suspended)),
            Just(Event::KillDue),
            Just(Event::Cleaned),
        ]
    }

    proptest! {
        #[test]
        fn a_container_starts_ends_and_is_cleaned_once(events in prop::collection::vec(event(), 0..40)) {
            let (lifecycle, actions) = run(events);
            let count = |wanted: Action| actions.iter().filter(|action| **action == wanted).count();
            prop_assert!(count(Action::Start) <= 1);
            prop_assert!(count(Action::Stop) <= 1);
            let ended = matches!(lifecycle.phase(), Phase::Cleaning | Phase::Gone);
            prop_assert_eq!(count(Action::Clean), usize::from(ended));
            prop_assert_eq!(lifecycle.ending().is_some(), ended);
        }
    }
}
