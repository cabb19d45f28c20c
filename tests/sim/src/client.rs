//! Simulated clients, which write sequentially and retry with the same idempotency key.

use rand::RngExt;

use crate::event::{Event, Message, Outcome};
use crate::network::Channel;
use crate::state::client::Attempt;
use crate::state::parts::PartFault;
use crate::topology::{CLIENT_SITE, DC_COUNT, Proc};
use crate::trace::{MS, Micros, SECOND};
use crate::world::World;

/// Request timeout.
const TIMEOUT: Micros = 12 * SECOND;
/// The time until a client learns that its connection was refused.
const REFUSAL: Micros = 10 * MS;
/// Attempts per key before its outcome is left unknown.
const TRIES_MAX: u32 = 6;

impl World {
    /// Starts all clients.
    pub fn start_clients(&mut self) {
        for client in 0..self.clients.all.len() {
            self.processes.start(Proc::Client(client));
            let think = self.between(0, SECOND);
            self.after(think, Proc::Client(client), Event::ClientSend { client });
        }
    }

    pub(crate) fn client_send(&mut self, client: usize) {
        let gateway = self.rng.random_range(0..DC_COUNT);
        let clients = &mut self.clients;
        let state = &mut clients.all[client];
        if state.waiting.is_some() {
            return;
        }

        let (key, tries) = state.unsettled.unwrap_or_else(|| {
            clients.last_key += 1;
            (clients.last_key, 0)
        });
        state.unsettled = Some((key, tries + 1));

        let attempt = clients.attempts.len() as u64;
        state.waiting = Some(attempt);
        clients.attempts.push(Attempt {
            client,
            unit: state.unit,
            key,
            gateway,
        });
        self.send(
            Channel::Traffic,
            CLIENT_SITE,
            Proc::Gateway(gateway),
            &Message::Request { attempt },
        );

        // The host of a gateway that the supervisor has killed refuses connections, so the client does not wait.
        let is_refused = self.parts.has(PartFault::HungGateway(gateway))
            && !self.processes.alive(Proc::Gateway(gateway));
        self.after(
            if is_refused { REFUSAL } else { TIMEOUT },
            Proc::Client(client),
            Event::ClientTimeout { client, attempt },
        );
    }

    pub(crate) fn client_timeout(&mut self, client: usize, attempt: u64) {
        self.client_response(client, attempt, Outcome::Unknown);
    }

    pub(crate) fn client_response(&mut self, client: usize, attempt: u64, outcome: Outcome) {
        let think = self.clients.think_us;
        let healed = self.healed();
        let state = &mut self.clients.all[client];
        if state.waiting != Some(attempt) {
            return;
        }

        state.waiting = None;
        let spent = state.unsettled.is_none_or(|(_, tries)| tries >= TRIES_MAX);
        if outcome == Outcome::Acknowledged || spent {
            state.unsettled = None;
        }

        if outcome == Outcome::Acknowledged {
            self.clients.acknowledged += 1;
            if healed {
                self.clients.served_since_heal[state.unit] += 1;
            }
        }

        let unit = state.unit;
        self.record_response(unit, outcome);

        let pause = self.between(think / 2, think + think / 2);
        self.after(pause, Proc::Client(client), Event::ClientSend { client });
    }
}
