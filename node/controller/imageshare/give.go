package imageshare

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net/netip"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/libp2p/go-libp2p/core/network"
	"golang.org/x/time/rate"

	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/p2p/address"
	"github.com/muster-edge/muster/upgrade/image"
)

// Held is what this machine's cache has; *image.Held is one.
type Held interface {
	// Ranges are those that it has of a blob, in order, and the blob's size.
	Ranges(blob v1.Hash) ([]image.Range, int64, error)
	ReadAt(blob v1.Hash, p []byte, off int64) (int, error)
	// Signatures are those of an image, as a registry has them.
	Signatures(signed v1.Hash) ([]byte, error)
}

// Giver gives other members of the site what this machine's cache has.
type Giver struct {
	held Held
	near func(netip.Addr) bool
	log  *slog.Logger

	uploads   chan struct{}
	lan, away *rate.Limiter
}

const (
	// maxUploads has a machine go on with its own work, and those that have a part give to others in their turn.
	maxUploads = 2
	// lanRate is half of what a gigabit carries, awayRate what a DSL line sends beside its other work: bytes a second.
	lanRate, awayRate = 60 << 20, 512 << 10
	// piece is read and sent at once. Each takes a look at what the cache has.
	piece = 256 << 10
	// lookAgain is between two looks at what this machine has got meanwhile.
	lookAgain = 100 * time.Millisecond
)

// NewGiver gives from held. near tells whether an address is on a LAN of this machine's.
func NewGiver(held Held, near func(netip.Addr) bool, log *slog.Logger) *Giver {
	return &Giver{
		held: held, near: near, log: log, uploads: make(chan struct{}, maxUploads),
		lan: rate.NewLimiter(lanRate, piece), away: rate.NewLimiter(awayRate, piece),
	}
}

// Give answers one request of a member.
func (g *Giver) Give(s network.Stream) {
	limit := g.away
	if g.near(address.IP(s.Conn().RemoteMultiaddr())) {
		limit = g.lan
	}
	if err := g.give(s, limit); err != nil {
		g.log.Debug("a member does not get image data", "peer", s.Conn().RemotePeer().String(), "error", err)
		_ = s.Reset() // it asks another member
		return
	}
	_ = s.Close() // all was sent
}

func (g *Giver) give(s Stream, limit *rate.Limiter) error {
	if err := s.SetDeadline(time.Now().Add(stall)); err != nil {
		return err
	}
	var r request
	if err := wire.ReadMessage(bufio.NewReader(s), maxMessage, &r); err != nil {
		return err
	}
	blob, signatures, err := what(r.Blob)
	if err != nil {
		return err
	}
	if r.From < 0 || r.To < 0 || r.To > 0 && r.To <= r.From {
		return fmt.Errorf("%w: bytes %d to %d", errRequest, r.From, r.To)
	}
	if signatures {
		raw, err := g.held.Signatures(blob)
		if err != nil {
			return wire.WriteMessage(s, reply{})
		}
		if err := wire.WriteMessage(s, reply{Size: int64(len(raw))}); err != nil {
			return err
		}
		_, err = s.Write(raw)
		return err
	}
	size, end, err := g.has(blob, r.From)
	if err != nil || end == r.From {
		return errors.Join(err, wire.WriteMessage(s, reply{}))
	}
	if r.To == 0 || r.To-r.From > least { // who needs many small parts would wait for each of them
		select {
		case g.uploads <- struct{}{}:
			defer func() { <-g.uploads }()
		default:
			return wire.WriteMessage(s, reply{Busy: true})
		}
	}
	if err := wire.WriteMessage(s, reply{Size: size}); err != nil {
		return err
	}
	if r.To == 0 || r.To > size {
		r.To = size
	}
	return g.send(s, limit, blob, r.From, r.To)
}

// has returns the size of a blob, and the end of what this machine has of it from one byte on.
func (g *Giver) has(blob v1.Hash, from int64) (size, end int64, err error) {
	ranges, size, err := g.held.Ranges(blob)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, from, nil
	}
	for _, r := range ranges {
		if r.From <= from && from < r.To {
			return size, r.To, err
		}
	}
	return size, from, err
}

// send sends a range, and waits for what this machine does not have yet.
func (g *Giver) send(s Stream, limit *rate.Limiter, blob v1.Hash, at, to int64) error {
	b := make([]byte, min(piece, to-at))
	look := time.NewTicker(lookAgain)
	defer look.Stop()
	end, got := at, time.Now()
	for at < to {
		if at == end {
			var err error
			if _, end, err = g.has(blob, at); err != nil {
				return err
			}
			if at == end {
				if time.Since(got) > stall {
					return errors.New("this machine does not get more of it itself")
				}
				<-look.C
				continue
			}
			got = time.Now()
		}
		n, err := g.held.ReadAt(blob, b[:min(int64(len(b)), end-at, to-at)], at)
		if err != nil && !errors.Is(err, io.EOF) || n == 0 {
			return fmt.Errorf("read blob: %w", err)
		}
		// A limiter waits for as long as it takes: the context never ends.
		if err := limit.WaitN(context.Background(), n); err != nil {
			return err
		}
		if err := s.SetDeadline(time.Now().Add(stall)); err != nil {
			return err
		}
		if _, err := s.Write(b[:n]); err != nil {
			return err
		}
		at += int64(n)
	}
	return nil
}
