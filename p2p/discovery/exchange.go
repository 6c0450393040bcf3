package discovery

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"
	"github.com/multiformats/go-multiaddr"

	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/internal/wire"
	"github.com/muster-edge/muster/p2p/address"
	"github.com/muster-edge/muster/p2p/identity"
)

// exchangeProtocol returns the addresses of a node's peers, so that one bootstrap address leads to the whole network.
// Both ends of a new connection query it immediately and again after a delay. Of two nodes that connect to a third, the
// later one learns of the earlier; if they connect simultaneously, the second query finds the other. A stable network
// sends nothing.
//
// The request is the client's rank. The response is a count, then for each peer its ID, its rank, a count, and that many
// binary multiaddrs. It includes the server, without addresses. Counts and length prefixes are unsigned varints. The
// response ends with the stream.
const exchangeProtocol protocol.ID = "/muster/peers/1"

const (
	exchangeTimeout     = 10 * time.Second
	maxExchangePeers    = 256 // a random sample; other peers supply the rest
	maxExchangeSize     = 128 << 10
	exchangeRepeatDelay = 10 * time.Second

	// A node that finds a hundred peers at once does not need to query them all.
	maxExchanges   = 8
	exchangeWindow = time.Minute
)

// exchange queries a newly connected peer for its peers. Only maintainBook calls it.
func (d *Discovery) exchange(ctx context.Context, p peer.ID) {
	if now := time.Now(); now.Sub(d.exchangesSince) > exchangeWindow {
		d.exchangesSince, d.exchanges = now, 0
	}
	if d.exchanges >= maxExchanges {
		return
	}
	d.exchanges++
	d.startExchange(ctx, p)
}

// announceRank repeats the exchange with bootstrap peers and mesh relays, regardless of maxExchanges. They pass this
// node's rank on to new nodes, which could bootstrap a second site if they took a member for one of their own.
func (d *Discovery) announceRank(ctx context.Context) {
	for _, p := range d.host.Peers() {
		if p.IsBootstrap || d.dialer.rankOf(p.ID) == RankRelay {
			d.startExchange(ctx, p.ID)
		}
	}
}

// startExchange queries p in the background, now and after exchangeRepeatDelay.
func (d *Discovery) startExchange(ctx context.Context, p peer.ID) {
	d.wg.Go(func() {
		for _, wait := range []time.Duration{0, exchangeRepeatDelay} {
			if process.Sleep(ctx, wait) != nil {
				return
			}
			hints, err := d.requestPeers(ctx, p)
			if err != nil {
				d.log.Debug("peer exchange request failed", "peer", p.String(), "error", err)
			}
			circuit := address.CircuitVia(p)
			for _, hint := range hints {
				if d.host.IsConnected(hint.ID) {
					hint.Addrs = nil // only its rank is of use
				} else if !d.paths.IsRelayed(p) {
					hint.Addrs = append(hint.Addrs, circuit)
				}
				if hint.ID == p {
					d.dialer.onDiscovered(hint)
				} else {
					d.dialer.addHint(hint)
				}
			}
		}
	})
}

func (d *Discovery) requestPeers(ctx context.Context, p peer.ID) ([]peerHint, error) {
	s, err := d.host.Open(ctx, p, exchangeProtocol)
	if err != nil {
		return nil, err
	}
	defer func() { _ = s.Reset() }() // nothing more will be read
	defer context.AfterFunc(ctx, func() { _ = s.Reset() })()
	if err := s.SetDeadline(time.Now().Add(exchangeTimeout)); err != nil {
		return nil, err
	}
	if _, err := s.Write([]byte{byte(d.rank())}); err != nil {
		return nil, err
	}
	if err := s.CloseWrite(); err != nil {
		return nil, err
	}
	raw, err := io.ReadAll(io.LimitReader(s, maxExchangeSize))
	if err != nil {
		return nil, err
	}
	return decodeExchange(raw)
}

func (d *Discovery) serveExchange(s network.Stream) {
	err := s.SetDeadline(time.Now().Add(exchangeTimeout))
	var rank [1]byte
	if err == nil {
		_, err = io.ReadFull(s, rank[:])
	}
	if client := s.Conn().RemotePeer(); err == nil {
		d.dialer.onDiscovered(peerHint{AddrInfo: peer.AddrInfo{ID: client}, rank: decodeRank(rank[0])})
		_, err = s.Write(encodeExchange(d.peersToShare(client)))
	}
	if err == nil {
		err = s.Close()
	}
	if err != nil {
		d.log.Debug("failed to serve peer exchange", "peer", s.Conn().RemotePeer().String(), "error", err)
		_ = s.Reset()
	}
}

// peersToShare returns this node and the connected peers, except the requester.
func (d *Discovery) peersToShare(requester peer.ID) []peerHint {
	var out []peerHint
	for _, p := range d.host.Peers() {
		if p.ID == requester || p.Status == identity.StatusRevoked {
			continue
		}
		if addrs := normalizeAddrs(d.paths.AddrsOf(p.ID)); len(addrs) > 0 {
			out = append(out, peerHint{AddrInfo: peer.AddrInfo{ID: p.ID, Addrs: addrs}, rank: d.dialer.rankOf(p.ID)})
		}
	}
	rand.Shuffle(len(out), func(i, j int) { out[i], out[j] = out[j], out[i] })
	return append(out[:min(len(out), maxExchangePeers-1)], d.describe())
}

func encodeExchange(infos []peerHint) []byte {
	b := binary.AppendUvarint(nil, uint64(len(infos)))
	for _, info := range infos {
		b = append(wire.AppendBytes(b, string(info.ID)), byte(info.rank))
		b = binary.AppendUvarint(b, uint64(len(info.Addrs)))
		for _, addr := range info.Addrs {
			b = wire.AppendBytes(b, addr.Bytes())
		}
	}
	return b
}

func decodeExchange(b []byte) ([]peerHint, error) {
	r := wire.Reader{Rest: b}
	var infos []peerHint
	for range r.Count("peers", maxExchangePeers) {
		id, err := peer.IDFromBytes(r.Bytes("peer ID", maxMDNSPeerID))
		if err != nil {
			r.Fail(err)
		}
		info := peerHint{AddrInfo: peer.AddrInfo{ID: id}, rank: decodeRank(r.Byte())}
		for range r.Count("addresses", maxBookAddrs) {
			// Skip transports that only a later version knows.
			if addr, err := multiaddr.NewMultiaddrBytes(r.Bytes("address", maxExchangeSize)); err == nil {
				info.Addrs = append(info.Addrs, addr)
			}
		}
		infos = append(infos, info)
	}
	if err := r.Finish(); err != nil {
		return nil, fmt.Errorf("decode peer list: %w", err)
	}
	return infos, nil
}
