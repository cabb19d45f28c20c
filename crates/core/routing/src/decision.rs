//! Compiles the routing table for one host and maps requests to units.
//!
//! A lookup costs a few prefix comparisons, one hash and one array access.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::net::SocketAddr;

use dujiang_api::ids::SLOT_COUNT;
use dujiang_api::platform::{KeySource, RouteRule};
use dujiang_api::{AppId, Code, Epoch, HostId, Revision, Slot, UnitId};

use crate::table::BackendRoute;
use crate::{Mode, RoutingTable, slot_of_key};

/// Sentinel for a slot without an owner. There are fewer slots, and thus units, than this.
const UNOWNED: u16 = u16::MAX;

/// A routing table compiled for one host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompiledTable {
    /// Version of the table.
    pub version: Revision,
    /// Units, in the table's order.
    pub units: Vec<CompiledUnit>,
    /// Applications, by name.
    pub applications: Vec<CompiledApplication>,
    /// External systems.
    pub backends: Vec<BackendRoute>,
    /// Removed hosts.
    pub revoked: BTreeSet<HostId>,
}

/// A unit's route from one host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompiledUnit {
    /// The unit.
    pub unit: UnitId,
    /// Its epoch.
    pub epoch: Epoch,
    /// Index into [`CompiledTable::applications`].
    pub application: usize,
    /// Where its requests go.
    pub destination: Destination,
}

/// Where a unit's requests go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destination {
    /// To an instance on this host.
    Local,
    /// To the gateway of the unit's home.
    Mesh {
        /// The host of the unit's primary.
        home: HostId,
        /// Mesh address of the home's gateway.
        address: SocketAddr,
    },
    /// Held until the table changes: the unit is moving, or its home has no known gateway.
    Hold,
}

/// An application's routes and local instances.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompiledApplication {
    /// Its name.
    pub id: AppId,
    /// Its instances on this host.
    pub instances: Vec<SocketAddr>,
    routes: Vec<RouteRule>,
    /// Index into [`CompiledTable::units`] by slot.
    slots: Box<[u16]>,
}

/// The result of routing a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// Index into [`CompiledTable::units`].
    Unit(usize),
    /// Any instance on this host of the application with this index.
    Application(usize),
    /// Index into [`CompiledTable::backends`].
    Backend(usize),
}

/// The reason why a request cannot be routed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rejection {
    /// The error code.
    pub code: Code,
    /// Explanation for the client.
    pub detail: &'static str,
}

/// The result of looking up a request header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeaderText<'a> {
    /// There is no such header.
    Absent,
    /// The header occurs once.
    One(&'a [u8]),
    /// The header occurs more than once, which is ambiguous.
    Many,
}

impl CompiledTable {
    /// Compiles the table for a host. If slot ranges overlap, the first unit wins.
    pub fn new(table: &RoutingTable, host: &HostId) -> Self {
        let mut units = Vec::with_capacity(table.units.len());
        let mut applications: Vec<_> = table
            .applications
            .iter()
            .map(|(id, route)| CompiledApplication {
                id: id.clone(),
                instances: route.instances.get(host).cloned().unwrap_or_default(),
                routes: route.routes.clone(),
                slots: vec![UNOWNED; usize::from(SLOT_COUNT)].into_boxed_slice(),
            })
            .collect();
        for route in &table.units {
            let Some(application) = applications.iter().position(|app| app.id == route.application) else {
                continue; // unreachable without its application's routes
            };
            let Ok(index) = u16::try_from(units.len()) else { break };
            if index == UNOWNED {
                break; // more units than slots: the rest cannot own any
            }
            let destination = match route.mode {
                Mode::Hold => Destination::Hold,
                Mode::Forward if route.home == *host => Destination::Local,
                Mode::Forward => match table.mesh.get(&route.home) {
                    Some(address) => Destination::Mesh { home: route.home.clone(), address: *address },
                    None => Destination::Hold,
                },
            };
            for range in &route.slots {
                let (first, last) = (usize::from(range.first.get()), usize::from(range.last.get()));
                for owner in &mut applications[application].slots[first..=last] {
                    if *owner == UNOWNED {
                        *owner = index;
                    }
                }
            }
            units.push(CompiledUnit {
                unit: route.unit.clone(),
                epoch: route.epoch,
                application,
                destination,
            });
        }
        Self {
            version: table.version,
            units,
            applications,
            backends: table.backends.clone(),
            revoked: table.revoked.clone(),
        }
    }

    /// Routes a request by its path, which may include a query, and its headers.
    ///
    /// Within an application the first matching rule wins; between applications, the longest prefix.
    pub fn target<'h>(
        &self,
        path: &str,
        header: impl FnOnce(&str) -> HeaderText<'h>,
    ) -> Result<Target, Rejection> {
        let path = path.split_once('?').map_or(path, |(path, _)| path);
        if has_dot_segment(path) {
            return Err(Rejection {
                code: Code::RequestInvalid,
                detail: "The path contains a \".\" or \"..\" segment. Normalize it.",
            });
        }
        let rule = self.rule(path);
        if let Some(backend) = self.backend(path, rule.map_or(0, |(_, rule)| rule.prefix.len())) {
            return Ok(Target::Backend(backend));
        }
        let (application, rule) = rule.ok_or(Rejection {
            code: Code::RouteUnknown,
            detail: "No application of this platform serves this path.",
        })?;
        let (form, key) = match &rule.key {
            KeySource::None => return Ok(Target::Application(application)),
            KeySource::Segment { form } => (*form, segment_key(&path[rule.prefix.len()..])?),
            KeySource::Header { name, form } => (*form, header_key(header(name))?),
        };
        let slot =
            slot_of_key(form, &key).map_err(|detail| Rejection { code: Code::RoutingKeyInvalid, detail })?;
        self.unit_of(application, slot).map(Target::Unit)
    }

    /// Of each application's first matching rule, returns the one with the longest prefix.
    fn rule(&self, path: &str) -> Option<(usize, &RouteRule)> {
        let mut best: Option<(usize, &RouteRule)> = None;
        for (index, application) in self.applications.iter().enumerate() {
            let Some(rule) = application.routes.iter().find(|rule| path.starts_with(&rule.prefix)) else {
                continue;
            };
            if best.is_none_or(|(_, other)| rule.prefix.len() > other.prefix.len()) {
                best = Some((index, rule));
            }
        }
        best
    }

    /// The backend with the longest matching prefix, if that has more than `length` bytes.
    fn backend(&self, path: &str, mut length: usize) -> Option<usize> {
        let mut best = None;
        for (index, backend) in self.backends.iter().enumerate() {
            for prefix in &backend.prefixes {
                if prefix.len() > length && path.starts_with(prefix) {
                    (best, length) = (Some(index), prefix.len());
                }
            }
        }
        best
    }

    /// The unit of an application that owns the slot.
    fn unit_of(&self, application: usize, slot: Slot) -> Result<usize, Rejection> {
        match self.applications[application].slots[usize::from(slot.get())] {
            UNOWNED => Err(Rejection {
                code: Code::SlotUnowned,
                detail: "No unit currently owns the slot of this routing key.",
            }),
            unit => Ok(usize::from(unit)),
        }
    }
}

/// True if a segment is `.` or `..`, also percent-encoded: gateway and application could resolve it differently.
fn has_dot_segment(path: &str) -> bool {
    let dots = |segment: &str| {
        let mut rest = segment.as_bytes();
        let mut count = 0;
        while !rest.is_empty() {
            rest = match rest {
                [b'.', tail @ ..] | [b'%', b'2', b'e' | b'E', tail @ ..] => tail,
                _ => return false,
            };
            count += 1;
        }
        count == 1 || count == 2
    };
    // Only a path with "/." or "/%" can have one; most have neither.
    path.as_bytes().windows(2).any(|pair| pair[0] == b'/' && (pair[1] == b'.' || pair[1] == b'%'))
        && path.split('/').any(dots)
}

const KEY_MISSING: Rejection =
    Rejection { code: Code::RoutingKeyMissing, detail: "The routing key is missing or empty." };

fn segment_key(rest: &str) -> Result<Cow<'_, str>, Rejection> {
    let segment = rest.split('/').next().unwrap_or_default();
    if segment.is_empty() {
        return Err(KEY_MISSING);
    }
    if !segment.contains('%') {
        return Ok(Cow::Borrowed(segment));
    }
    percent_decoded(segment).map(Cow::Owned).ok_or(Rejection {
        code: Code::RequestInvalid,
        detail: "The routing key in the path is not valid percent-encoded UTF-8.",
    })
}

fn header_key(text: HeaderText<'_>) -> Result<Cow<'_, str>, Rejection> {
    match text {
        HeaderText::Absent | HeaderText::One(b"") => Err(KEY_MISSING),
        HeaderText::One(value) => std::str::from_utf8(value).map(Cow::Borrowed).map_err(|_| Rejection {
            code: Code::RequestInvalid,
            detail: "The routing key header is not valid UTF-8.",
        }),
        HeaderText::Many => Err(Rejection {
            code: Code::RequestInvalid,
            detail: "The routing key header occurs more than once.",
        }),
    }
}

fn percent_decoded(text: &str) -> Option<String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&byte, tail)) = rest.split_first() {
        if byte != b'%' {
            bytes.push(byte);
            rest = tail;
            continue;
        }
        let digit = |at: usize| tail.get(at).and_then(|b| char::from(*b).to_digit(16));
        bytes.push(u8::try_from(digit(0)? * 16 + digit(1)?).ok()?);
        rest = &tail[2..];
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests;
