package ledger

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/libp2p/go-libp2p/core/network"

	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/ledger/generations"
)

// blockWriteTimeout bounds one write to a follower that does not read.
const blockWriteTimeout = 20 * time.Second

// Limits on the follower streams that a node serves. An abandoned stream lingers for blockWriteTimeout, so a follower
// may briefly have more than one.
const (
	maxFollowers          = 4096
	maxStreamsPerFollower = 4
)

// followServer streams the ledger to other nodes.
type followServer struct {
	*local
	raftNode *raftNode
	follower *followClient
	streams  *p2p.Limiter
}

// serve streams to one follower until it disconnects or the ledger closes.
func (f *followServer) serve(ctx context.Context, s network.Stream) error {
	if err := s.SetDeadline(time.Now().Add(blockWriteTimeout)); err != nil {
		return err
	}
	var req followRequest
	if err := f.tasks.read(s, &req); err != nil {
		return err
	}
	release, ok := f.streams.Acquire(s.Conn().RemotePeer())
	if !ok {
		return errors.New("too many streams from this follower")
	}
	defer release()
	status := f.status()
	if req.Probe {
		status.Chain = chainSince(f.View(), req.Site, req.Index)
		return sendStatus(s, status)
	}
	if err := f.validate(ctx, req); err != nil {
		status.Refused = err.Error()
		return sendStatus(s, status)
	}
	if err := s.SetReadDeadline(time.Time{}); err != nil {
		return err
	}
	// The follower sends nothing more. Read only to detect that it has closed the stream.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watching := make(chan struct{})
	go func() {
		defer close(watching)
		defer cancel()
		_, _ = io.Copy(io.Discard, s) // EOF and errors both stop the stream
	}()
	err := f.replicate(ctx, s, req.Index, status)
	if err != nil || ctx.Err() != nil {
		_ = s.Reset() // unblocks the read above
	} else {
		err = s.Close()
	}
	<-watching
	return err
}

// status returns the status to send to followers.
func (f *followServer) status() followStatus {
	s := followStatus{Version: 1, Site: f.site, Index: f.Index(), Voter: f.raftNode.currentVoter() != nil}
	s.AwaitsVote = f.raftNode.awaitsVote()
	if c, ok := f.follower.Coordinator(); ok {
		s.Coordinator = c.String()
	}
	return s
}

// validate returns an error if the request must be refused.
func (f *followServer) validate(ctx context.Context, req followRequest) error {
	switch {
	case ctx.Err() != nil:
		return ErrClosed
	case req.Version != 1:
		return fmt.Errorf("unsupported follower protocol version %d", req.Version)
	case req.Site.ID != f.site.ID:
		return fmt.Errorf("this node belongs to %v, not %v", f.site, req.Site)
	case req.Site.Generation != f.site.Generation:
		return fmt.Errorf("this node is in ledger generation %s, not %s",
			generations.Format(f.site.Generation), generations.Format(req.Site.Generation))
	}
	return nil
}

func (f *followServer) replicate(ctx context.Context, s network.Stream, index uint64, sent followStatus) error {
	if err := sendStatus(s, sent); err != nil {
		return err
	}
	keepalive := time.NewTicker(f.cfg.Timing.KeepaliveInterval)
	defer keepalive.Stop()
	for {
		changed := f.Changed()
		next, err := f.sendSince(s, index)
		if err != nil {
			return err
		}
		index = next
		if f.raftNode.currentVoter() == nil {
			return nil // a non-voter cannot guarantee further updates
		}
		status := f.status()
		if status.Coordinator != sent.Coordinator {
			if err := sendStatus(s, status); err != nil {
				return err
			}
			sent = status
		}
		select {
		case <-changed:
		case <-keepalive.C:
			if err := sendStatus(s, f.status()); err != nil {
				return err
			}
		case <-ctx.Done():
			return nil
		}
	}
}

// sendSince sends the data that a replica at index lacks, and returns the replica's new index.
func (f *followServer) sendSince(s network.Stream, index uint64) (uint64, error) {
	batch, state := f.replica.Since(index)
	for state != nil {
		if err := sendState(s, state); err != nil {
			return index, err
		}
		head := &wire.Reader{Rest: state[1:]} // skip the version byte
		index = head.Uint()
		batch, state = f.replica.Since(index)
	}
	for len(batch) > 0 {
		n, size := 0, 0
		for n < len(batch) && size < commandBlockSize {
			size += len(batch[n].Data)
			n++
		}
		if err := sendBlock(s, encodeCommands(batch[:n])); err != nil {
			return index, err
		}
		index = batch[n-1].Index
		batch = batch[n:]
	}
	return index, nil
}

func sendStatus(s network.Stream, st followStatus) error {
	b, err := encodeStatus(st)
	if err != nil {
		return err
	}
	return sendBlock(s, b)
}

// sendState sends a snapshot block without copying the snapshot.
func sendState(s network.Stream, state []byte) error {
	if err := s.SetWriteDeadline(time.Now().Add(blockWriteTimeout)); err != nil {
		return err
	}
	head := binary.AppendUvarint(nil, uint64(1+len(state)))
	if _, err := s.Write(append(head, blockState)); err != nil {
		return err
	}
	_, err := s.Write(state)
	return err
}

func sendBlock(s network.Stream, b []byte) error {
	if err := s.SetWriteDeadline(time.Now().Add(blockWriteTimeout)); err != nil {
		return err
	}
	return wire.WriteBlock(s, b)
}
