package unlock

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"time"
)

// Port is where hellos come, by UDP.
const Port = 4850

// allNodesAddr is the address of all machines on a link. A group of our own would not do: a switch that has just started
// may keep such packets back until it has learned who wants them.
var allNodesAddr = netip.MustParseAddr("ff02::1")

// ErrNoResponse is returned when the time for it is over.
var ErrNoResponse = errors.New("no neighbour answered")

// NoResponseError is ErrNoResponse with the links on which this machine asked.
type NoResponseError struct {
	Links []string // none if no link was up
}

func (e *NoResponseError) Error() string {
	if len(e.Links) == 0 {
		return ErrNoResponse.Error() + ": no network link is up"
	}
	return ErrNoResponse.Error() + " on " + strings.Join(e.Links, ", ")
}

func (e *NoResponseError) Unwrap() error { return ErrNoResponse }

// run asks on every link until nothing is left to ask. When ctx ends before, the error is a [NoResponseError].
func (r *requester) run(ctx context.Context) error {
	conn, err := net.ListenUDP("udp6", nil)
	if err != nil {
		return fmt.Errorf("use IPv6: %w", err)
	}
	defer conn.Close() // a second time, if ctx has ended
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	var sent []string
	buffer := make([]byte, maxMessageSize+1)
	for !r.done() {
		if ctx.Err() != nil {
			return &NoResponseError{Links: sent}
		}
		packets, wake, err := r.next()
		if err != nil {
			return err
		}
		for _, p := range packets {
			if p.to.IsValid() {
				_, _ = conn.WriteToUDPAddrPort(p.data, p.to) // a packet may be lost anywhere
			} else if links := r.multicast(conn, p.data); ctx.Err() == nil {
				sent = links
			}
		}
		n, from, err := readPacket(conn, buffer, wake)
		if err == nil {
			r.receive(buffer[:n], from)
		} else if ctx.Err() == nil && !errors.Is(err, os.ErrDeadlineExceeded) {
			return fmt.Errorf("listen to neighbours: %w", err)
		}
	}
	return nil
}

// multicast returns the links that took the packet. A link that has just come up takes none for a second or two,
// while the kernel looks whether its address is free.
func (r *requester) multicast(conn *net.UDPConn, text []byte) (sent []string) {
	links, err := net.Interfaces()
	if err != nil {
		return nil // tried again soon
	}
	for _, link := range links {
		const need = net.FlagUp | net.FlagMulticast
		usable := link.Flags&need == need && link.Flags&net.FlagLoopback == 0
		if !usable || isEnslaved(link.Name) || !r.useLink(link.Name) {
			continue
		}
		if _, err := conn.WriteToUDPAddrPort(text, netip.AddrPortFrom(allNodesAddr.WithZone(link.Name), Port)); err == nil {
			sent = append(sent, link.Name)
		}
	}
	return sent
}

// isEnslaved tells whether an interface belongs to a bridge or a bond, which speaks for it. The ends of pods' cables do.
func isEnslaved(name string) bool {
	_, err := os.Lstat("/sys/class/net/" + name + "/master")
	return err == nil
}

func readPacket(conn *net.UDPConn, buffer []byte, until time.Time) (int, netip.AddrPort, error) {
	if err := conn.SetReadDeadline(until); err != nil {
		return 0, netip.AddrPort{}, err
	}
	return conn.ReadFromUDPAddrPort(buffer)
}
