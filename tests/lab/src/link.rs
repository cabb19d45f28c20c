//! Models latency, jitter, loss and bandwidth for one direction of a link. Time and randomness are inputs.

/// Impairments of one direction of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Link {
    /// One-way latency in microseconds.
    pub delay_us: u64,
    /// Maximum additional random delay in microseconds.
    pub jitter_us: u64,
    /// Whether a delayed packet holds back the later packets, as in a congested router. Otherwise jitter reorders packets.
    pub keeps_order: bool,
    /// Packet loss per thousand.
    pub loss_per_mille: u32,
    /// Bandwidth in bits per second; 0 is unlimited.
    pub rate_bps: u64,
    /// Drops all packets.
    pub cut: bool,
    /// Drops control plane packets.
    pub control_cut: bool,
}

/// Maximum queueing delay before tail drop.
const QUEUE_US_MAX: u64 = 500_000;
/// Ports of the API server and of etcd's client and peer listeners.
const CONTROL_PORTS: [u16; 3] = [7000, 2379, 2380];

/// A link and its transmit queue.
#[derive(Debug, Clone, Copy, Default)]
pub struct LinkQueue {
    /// Current impairments.
    pub link: Link,
    /// When the queue becomes empty.
    free_at_us: u64,
    /// When the most recently sent packet arrives.
    last_arrival_us: u64,
}

/// The random inputs for one packet.
#[derive(Debug, Clone, Copy)]
pub struct RandomDraw {
    /// A random number from 0 to 999. The packet is lost if the number is below the link's loss per thousand.
    pub loss: u32,
    /// A random number from 0 to 1 000 000: the share of the link's maximum jitter that the packet gets, in millionths.
    pub jitter: u64,
}

impl LinkQueue {
    /// Arrival time of a packet, or `None` if it is dropped.
    pub fn arrival_us(&mut self, now_us: u64, packet: &[u8], random: RandomDraw) -> Option<u64> {
        let link = self.link;
        if link.cut
            || link.control_cut && is_control_traffic(packet)
            || random.loss < link.loss_per_mille
        {
            return None;
        }

        let mut sent_us = now_us;
        if link.rate_bps > 0 {
            let begins_us = self.free_at_us.max(now_us);
            if begins_us - now_us > QUEUE_US_MAX {
                return None;
            }

            let bits = u64::try_from(packet.len())
                .unwrap_or(u64::MAX)
                .saturating_mul(8);
            sent_us = begins_us + bits.saturating_mul(1_000_000).div_euclid(link.rate_bps);
            self.free_at_us = sent_us;
        }

        let mut arrival_us = sent_us + link.delay_us + link.jitter_us * random.jitter / 1_000_000;
        if link.keeps_order {
            arrival_us = arrival_us.max(self.last_arrival_us);
        }

        self.last_arrival_us = arrival_us;
        Some(arrival_us)
    }
}

/// Destination of an IPv4 packet.
pub fn destination(packet: &[u8]) -> Option<[u8; 4]> {
    (packet.first()? >> 4 == 4).then_some(())?;
    packet.get(16..20)?.try_into().ok()
}

/// Whether a TCP packet uses a control plane port. TCP avoids IP fragmentation, so every packet has the
/// ports.
fn is_control_traffic(packet: &[u8]) -> bool {
    const TCP: u8 = 6;
    let ports = || {
        let header = usize::from(packet.first()? & 0x0f) * 4;
        (*packet.get(9)? == TCP).then_some(())?;
        let port = |at: usize| Some(u16::from_be_bytes(packet.get(at..at + 2)?.try_into().ok()?));
        Some([port(header)?, port(header + 2)?])
    };

    ports().is_some_and(|ports| ports.iter().any(|port| CONTROL_PORTS.contains(port)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NO_IMPAIRMENT: RandomDraw = RandomDraw {
        loss: 999,
        jitter: 0,
    };

    fn tcp(from: u16, to: u16) -> Vec<u8> {
        let mut packet = vec![0; 40];
        packet[0] = 0x45;
        packet[9] = 6;
        packet[16..20].copy_from_slice(&[10, 77, 12, 1]);
        packet[20..22].copy_from_slice(&from.to_be_bytes());
        packet[22..24].copy_from_slice(&to.to_be_bytes());
        packet
    }

    fn lane(link: Link) -> LinkQueue {
        LinkQueue {
            link,
            ..LinkQueue::default()
        }
    }

    #[test]
    fn adds_latency_and_jitter() {
        let mut queue = lane(Link {
            delay_us: 12_000,
            jitter_us: 200_000,
            ..Link::default()
        });
        assert_eq!(queue.arrival_us(5, &tcp(1, 2), NO_IMPAIRMENT), Some(12_005));

        let worst = RandomDraw {
            loss: 999,
            jitter: 1_000_000,
        };
        assert_eq!(queue.arrival_us(5, &tcp(1, 2), worst), Some(212_005));

        queue.link.keeps_order = true;
        assert_eq!(
            queue.arrival_us(6, &tcp(1, 2), NO_IMPAIRMENT),
            Some(212_005)
        );
        queue.link.keeps_order = false;
        assert_eq!(queue.arrival_us(7, &tcp(1, 2), NO_IMPAIRMENT), Some(12_007));
    }

    #[test]
    fn drops_cut_and_lost_packets() {
        let cut = Link {
            cut: true,
            ..Link::default()
        };
        assert_eq!(lane(cut).arrival_us(0, &tcp(1, 2), NO_IMPAIRMENT), None);

        let lossy = Link {
            loss_per_mille: 200,
            ..Link::default()
        };
        assert_eq!(
            lane(lossy).arrival_us(
                0,
                &tcp(1, 2),
                RandomDraw {
                    loss: 199,
                    jitter: 0
                }
            ),
            None
        );
        assert_eq!(
            lane(lossy).arrival_us(
                0,
                &tcp(1, 2),
                RandomDraw {
                    loss: 200,
                    jitter: 0
                }
            ),
            Some(0)
        );
    }

    #[test]
    fn cuts_only_control_traffic() {
        let mut queue = lane(Link {
            control_cut: true,
            ..Link::default()
        });
        assert_eq!(queue.arrival_us(0, &tcp(40_000, 7000), NO_IMPAIRMENT), None);
        assert_eq!(queue.arrival_us(0, &tcp(2380, 40_000), NO_IMPAIRMENT), None);
        assert_eq!(
            queue.arrival_us(0, &tcp(5401, 40_000), NO_IMPAIRMENT),
            Some(0)
        );
        assert_eq!(
            queue.arrival_us(0, &[], NO_IMPAIRMENT),
            Some(0),
            "garbage has no ports"
        );
    }

    #[test]
    fn limits_bandwidth_with_tail_drop() {
        let mut queue = lane(Link {
            rate_bps: 3_200,
            ..Link::default()
        });
        let packet = tcp(1, 2);
        assert_eq!(queue.arrival_us(0, &packet, NO_IMPAIRMENT), Some(100_000));
        assert_eq!(queue.arrival_us(0, &packet, NO_IMPAIRMENT), Some(200_000));

        for _ in 0..4 {
            queue.arrival_us(0, &packet, NO_IMPAIRMENT);
        }

        assert_eq!(queue.arrival_us(0, &packet, NO_IMPAIRMENT), None);
        assert_eq!(
            queue.arrival_us(600_000, &packet, NO_IMPAIRMENT),
            Some(700_000)
        );
    }

    #[test]
    fn parses_ipv4_destination() {
        assert_eq!(destination(&tcp(1, 2)), Some([10, 77, 12, 1]));
        assert_eq!(destination(&[0x60; 40]), None);
        assert_eq!(destination(&[0x45; 12]), None);
    }
}
