//! Draws the faults of whole regions. The control plane stands at the witness's location.

use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use crate::network::{Channel, Cut};
use crate::state::faults::Fault;
use crate::topology::{CONTROL_SITE, DC_COUNT, Dc, Proc, Site, region_id};
use crate::trace::{MS, Micros, SECOND};

/// One event that begins at `time` and lasts for `duration`, as a list of faults with their times.
pub(super) fn draw(rng: &mut ChaCha8Rng, time: Micros, duration: Micros) -> Vec<(Micros, Fault)> {
    let region = region_id(rng.random_range(0..DC_COUNT));
    let (inside, outside): (Vec<Dc>, Vec<Dc>) =
        (0..DC_COUNT).partition(|dc| region_id(*dc) == region);
    let cut = |from: &[Site], to: &[Site]| (time, Fault::Cut(between(from, to), duration));
    let link = cut(&inside, &outside);

    match rng.random_range(0..8) {
        // The data centers of a region do not fail in the same instant.
        0..=1 => inside
            .iter()
            .map(|dc| {
                (
                    time + rng.random_range(0..200 * MS),
                    Fault::PowerOff(*dc, duration),
                )
            })
            .collect(),
        2 => inside
            .iter()
            .map(|dc| (time, Fault::Pause(*dc, duration)))
            .collect(),
        // The witness is reachable from both sides, from one side, and from neither.
        3 => vec![link],
        4 => vec![link, cut(&inside, &[CONTROL_SITE])],
        5 => vec![
            link,
            cut(&inside, &[CONTROL_SITE]),
            cut(&outside, &[CONTROL_SITE]),
        ],
        6 => vec![(time, Fault::Freeze(Proc::Control, duration))],
        _ => {
            let period = rng.random_range(SECOND..8 * SECOND);
            let starts = (0..duration / period).map(|flap| time + flap * period);
            starts
                .map(|start| {
                    (
                        start,
                        Fault::Cut(
                            between(&inside, &outside),
                            rng.random_range(100 * MS..period),
                        ),
                    )
                })
                .collect()
        }
    }
}

fn between(one: &[Site], other: &[Site]) -> Cut {
    let pairs = one
        .iter()
        .flat_map(|from| other.iter().map(move |to| (*from, *to)));
    Cut {
        channels: Channel::ALL.to_vec(),
        links: pairs
            .flat_map(|(from, to)| [(from, to), (to, from)])
            .collect(),
    }
}
