package p2p

import (
	"errors"
	"io"
	"net"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
)

// HalfCloseConn is a connection whose write side can be closed separately.
type HalfCloseConn interface {
	net.Conn
	CloseWrite() error
}

// NewStreamConn adapts a stream to [net.Conn]. Its addresses are the peer IDs of the two ends.
func NewStreamConn(s network.Stream) HalfCloseConn { return streamConn{s} }

type streamConn struct{ network.Stream }

func (c streamConn) LocalAddr() net.Addr  { return PeerAddr(c.Conn().LocalPeer()) }
func (c streamConn) RemoteAddr() net.Addr { return PeerAddr(c.Conn().RemotePeer()) }

// PeerAddr is a peer ID as a [net.Addr].
type PeerAddr peer.ID

func (PeerAddr) Network() string  { return "muster" }
func (a PeerAddr) String() string { return peer.ID(a).String() }

// Splice copies data between a and b until both directions reach EOF or one fails. It closes both.
func Splice(a, b HalfCloseConn) error {
	pipe := func(to, from HalfCloseConn) error {
		_, err := io.Copy(to, from)
		return errors.Join(err, to.CloseWrite())
	}
	errs := make(chan error, 2)
	go func() { errs <- pipe(a, b) }()
	go func() { errs <- pipe(b, a) }()
	err := <-errs
	if err != nil { // unblock the other direction
		err = errors.Join(err, a.Close(), b.Close())
	}
	return errors.Join(err, <-errs, a.Close(), b.Close())
}
