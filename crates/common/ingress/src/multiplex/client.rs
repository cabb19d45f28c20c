//! The gateway's side of a multiplexed connection, which belongs to one thread.
//!
//! A call only queues its request, and wakes the connection's task. That task runs after all tasks that are ready, so one
//! write carries all their requests, and no request waits for a timer.

use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Instant;

use bytes::{Buf as _, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::frame::{CALLS_MAX, Frame, Kind, REQUEST_BYTES_MAX, Violation, Wire};

/// Opens calls on one connection. After this value is dropped, the connection closes with its last call.
pub struct Multiplexer(Rc<RefCell<State>>);

struct State {
    calls: HashMap<u64, Slot>,
    next_call: u64,
    /// The frames of which no byte has been written.
    queue: VecDeque<Frame>,
    /// Wakes the connection's task.
    driver: Option<Waker>,
    is_closing: bool,
    heard_at: Instant,
}

struct Slot {
    stage: Stage,
    /// The part of the response's last piece that the call has not read.
    piece: Bytes,
    reader: Option<Waker>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The request is not written yet.
    Unsent,
    /// The instance owes a piece.
    Awaited,
    /// The instance waits until the call has read its piece.
    Paused,
    Complete,
    /// The request may have run, but its response is missing or incomplete.
    Failed,
    /// The request has not run, and never will.
    Refused,
}

impl Multiplexer {
    /// Takes over a connection that has switched to frames. The returned future runs the connection until it closes.
    pub fn new<S: AsyncRead + AsyncWrite + Unpin>(
        stream: S,
    ) -> (Self, impl Future<Output = io::Result<()>>) {
        let state = Rc::new(RefCell::new(State {
            calls: HashMap::new(),
            next_call: 0,
            queue: VecDeque::new(),
            driver: None,
            is_closing: false,
            heard_at: Instant::now(),
        }));
        let mut driver = Driver {
            state: state.clone(),
            wire: Wire::new(stream),
        };

        (Self(state), poll_fn(move |cx| driver.poll(cx)))
    }

    /// Opens a call; `None` if the connection is full or closing.
    pub fn call(&self) -> Option<Call> {
        let mut state = self.0.borrow_mut();
        if state.is_closing || state.calls.len() >= CALLS_MAX {
            return None;
        }

        state.next_call += 1;
        let number = state.next_call;
        let slot = Slot {
            stage: Stage::Unsent,
            piece: Bytes::new(),
            reader: None,
        };
        state.calls.insert(number, slot);
        Some(Call {
            state: self.0.clone(),
            number,
        })
    }

    /// Whether the connection will never take another call.
    pub fn is_closing(&self) -> bool {
        self.0.borrow().is_closing
    }

    /// Whether no call is open.
    pub fn is_idle(&self) -> bool {
        self.0.borrow().calls.is_empty()
    }

    /// When the instance has last sent something.
    pub fn heard_at(&self) -> Instant {
        self.0.borrow().heard_at
    }
}

impl Drop for Multiplexer {
    fn drop(&mut self) {
        let mut state = self.0.borrow_mut();
        state.is_closing = true;
        state.wake_driver();
    }
}

impl State {
    fn wake_driver(&mut self) {
        if let Some(driver) = self.driver.take() {
            driver.wake();
        }
    }

    fn send(&mut self, frame: Frame) {
        self.queue.push_back(frame);
        self.wake_driver();
    }

    fn receive(
        &mut self,
        Frame {
            kind,
            call,
            payload,
        }: Frame,
    ) -> Result<(), Violation> {
        let stage = match kind {
            Kind::Piece => Stage::Paused,
            Kind::Last => Stage::Complete,
            Kind::Failed => Stage::Failed,
            Kind::Refused => Stage::Refused,
            Kind::Closing => {
                self.is_closing = true;
                return Ok(());
            }
            Kind::Request | Kind::More | Kind::Cancel => return Err(Violation::OutOfTurn(kind)),
        };

        match self.calls.get_mut(&call) {
            Some(slot) if slot.stage == Stage::Awaited => {
                slot.piece = payload;
                slot.enter(stage);
                Ok(())
            }
            Some(_) => Err(Violation::OutOfTurn(kind)),
            // The frame has crossed the call's cancellation.
            None => Ok(()),
        }
    }
}

impl Slot {
    fn enter(&mut self, stage: Stage) {
        self.stage = stage;
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }

    fn needs_connection(&self) -> bool {
        matches!(self.stage, Stage::Unsent | Stage::Awaited | Stage::Paused)
    }
}

struct Driver<S> {
    state: Rc<RefCell<State>>,
    wire: Wire<S>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Driver<S> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let state = &mut *self.state.borrow_mut();
        state.driver = Some(cx.waker().clone());

        // Reading comes first, so that no request is written to a connection that is known to be closed.
        let mut now = None;
        while let Poll::Ready(frame) = self.wire.poll_frame(cx)? {
            let Some(frame) = frame else {
                return Poll::Ready(Ok(()));
            };
            state.heard_at = *now.get_or_insert_with(Instant::now);
            state.receive(frame)?;
        }
        if state.is_closing && !state.calls.values().any(Slot::needs_connection) {
            return Poll::Ready(Ok(()));
        }

        // While the socket is full, requests stay in the queue, where they still count as not sent.
        loop {
            ready!(self.wire.poll_flush(cx))?;
            if state.queue.is_empty() {
                return Poll::Pending;
            }

            while !self.wire.is_backlogged()
                && let Some(frame) = state.queue.pop_front()
            {
                if frame.kind == Kind::Request
                    && let Some(slot) = state.calls.get_mut(&frame.call)
                {
                    slot.stage = Stage::Awaited;
                }
                self.wire.push(&frame);
            }
        }
    }
}

impl<S> Drop for Driver<S> {
    fn drop(&mut self) {
        let mut state = self.state.borrow_mut();
        state.is_closing = true;
        state.queue.clear();

        for slot in state.calls.values_mut() {
            match slot.stage {
                Stage::Unsent => slot.enter(Stage::Refused),
                Stage::Awaited | Stage::Paused => slot.enter(Stage::Failed),
                Stage::Complete | Stage::Failed | Stage::Refused => {}
            }
        }
    }
}

/// One request and its response, as a stream: write the whole request at once, and then read the response. The stream
/// ends cleanly only after a complete response. Dropping a call cancels the request, as closing a connection would.
pub struct Call {
    state: Rc<RefCell<State>>,
    number: u64,
}

impl Call {
    /// Whether the instance may have begun to run the request. If not, and the call is dropped now, the request never runs.
    pub fn may_have_run(&self) -> bool {
        let state = self.state.borrow();
        let slot = state.calls.get(&self.number);
        !slot.is_some_and(|slot| matches!(slot.stage, Stage::Unsent | Stage::Refused))
    }
}

impl AsyncWrite for Call {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        request: &[u8],
    ) -> Poll<io::Result<usize>> {
        if request.len() > REQUEST_BYTES_MAX {
            return Poll::Ready(Err(io::ErrorKind::InvalidInput.into()));
        }

        self.state.borrow_mut().send(Frame {
            kind: Kind::Request,
            call: self.number,
            payload: Bytes::copy_from_slice(request),
        });
        Poll::Ready(Ok(request.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for Call {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let state = &mut *self.state.borrow_mut();
        let slot = state
            .calls
            .get_mut(&self.number)
            .ok_or(io::ErrorKind::NotConnected)?;
        if !slot.piece.is_empty() {
            let length = slot.piece.len().min(buf.remaining());
            buf.put_slice(&slot.piece[..length]);
            slot.piece.advance(length);
            return Poll::Ready(Ok(()));
        }

        match slot.stage {
            Stage::Complete => Poll::Ready(Ok(())),
            Stage::Failed => Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
            Stage::Refused => Poll::Ready(Err(io::ErrorKind::ConnectionRefused.into())),
            Stage::Unsent | Stage::Awaited | Stage::Paused => {
                slot.reader = Some(cx.waker().clone());
                if slot.stage == Stage::Paused {
                    slot.stage = Stage::Awaited;
                    state.send(Frame::signal(Kind::More, self.number));
                }
                Poll::Pending
            }
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let mut state = self.state.borrow_mut();
        match state.calls.remove(&self.number).map(|slot| slot.stage) {
            Some(Stage::Unsent) => state.queue.retain(|frame| frame.call != self.number),
            Some(Stage::Awaited | Stage::Paused) => {
                state.send(Frame::signal(Kind::Cancel, self.number));
            }
            _ => {}
        }
        if state.is_closing {
            state.wake_driver();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};

    use super::super::frame::PIECE_BYTES_MAX;
    use super::*;

    type Running = Pin<Box<dyn Future<Output = io::Result<()>>>>;

    /// A connection whose socket holds `capacity` bytes. It runs only when the test polls it.
    fn connect(capacity: usize) -> (Multiplexer, Running, Wire<DuplexStream>) {
        let (gateway, instance) = duplex(capacity);
        let (multiplexer, driver) = Multiplexer::new(gateway);
        (multiplexer, Box::pin(driver), Wire::new(instance))
    }

    async fn start(multiplexer: &Multiplexer, request: &[u8]) -> Call {
        let mut call = multiplexer.call().unwrap();
        call.write_all(request).await.unwrap();
        call
    }

    async fn answer(instance: &mut Wire<DuplexStream>, kind: Kind, call: u64, bytes: usize) {
        instance.push(&Frame {
            kind,
            call,
            payload: vec![0; bytes].into(),
        });
        poll_fn(|cx| instance.poll_flush(cx)).await.unwrap();
    }

    #[tokio::test]
    async fn a_request_behind_a_full_socket_is_not_sent() {
        let (multiplexer, mut driver, instance) = connect(20);
        let written = start(&multiplexer, b"the first request").await;
        assert!(!written.may_have_run());
        assert!((&mut driver).now_or_never().is_none());

        let mut queued = start(&multiplexer, b"the second request").await;
        assert!((&mut driver).now_or_never().is_none());
        drop(instance);
        drop(driver.await);

        assert!(queued.read_u8().await.is_err());
        assert!(written.may_have_run() && !queued.may_have_run());
        assert!(multiplexer.call().is_none());
    }

    #[tokio::test]
    async fn a_dropped_request_is_never_written_and_a_refused_request_has_not_run() {
        let (multiplexer, mut driver, mut instance) = connect(1 << 10);
        drop(start(&multiplexer, b"dropped").await);
        let mut call = start(&multiplexer, b"refused").await;
        assert!((&mut driver).now_or_never().is_none());

        let frame = poll_fn(|cx| instance.poll_frame(cx))
            .await
            .unwrap()
            .unwrap();
        assert_eq!(frame.payload, "refused");
        assert!(call.may_have_run());

        answer(&mut instance, Kind::Refused, frame.call, 0).await;
        assert!((&mut driver).now_or_never().is_none());
        assert!(call.read_u8().await.is_err() && !call.may_have_run());
    }

    #[tokio::test]
    async fn an_instance_cannot_make_the_gateway_hold_more_than_one_piece_of_each_call() {
        for pieces in [&[1, 1][..], &[PIECE_BYTES_MAX + 1]] {
            let (multiplexer, mut driver, mut instance) = connect(1 << 20);
            let call = start(&multiplexer, b"request").await;
            assert!((&mut driver).now_or_never().is_none());
            for bytes in pieces {
                answer(&mut instance, Kind::Piece, call.number, *bytes).await;
            }
            assert_eq!(driver.await.unwrap_err().kind(), io::ErrorKind::InvalidData);
            assert!(call.may_have_run());
        }

        let (multiplexer, _driver, _instance) = connect(1);
        let calls: Vec<_> = std::iter::from_fn(|| multiplexer.call()).collect();
        assert_eq!(calls.len(), CALLS_MAX);
    }
}
