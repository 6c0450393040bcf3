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

// everybody is the address of all machines on a link. A group of our own would not do: a switch that has just started
// may keep such packets back until it has learned who wants them.
var everybody = netip.MustParseAddr("ff02::1")

// ErrNobodyAnswered is returned when the time for it is over.
var ErrNobodyAnswered = errors.New("no neighbour answered")

// SilenceError is ErrNobodyAnswered with the links on which this machine asked.
type SilenceError struct {
	Links []string // none if no link was up
}

func (e *SilenceError) Error() string {
	if len(e.Links) == 0 {
		return ErrNobodyAnswered.Error() + ": no network link is up"
	}
	return ErrNobodyAnswered.Error() + " on " + strings.Join(e.Links, ", ")
}

func (e *SilenceError) Unwrap() error { return ErrNobodyAnswered }

// run asks on every link until nothing is left to ask. When ctx ends before, the error is a [SilenceError].
func (a *asking) run(ctx context.Context) error {
	conn, err := net.ListenUDP("udp6", nil)
	if err != nil {
		return fmt.Errorf("use IPv6: %w", err)
	}
	defer conn.Close() // a second time, if ctx has ended
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	var took []string
	buffer := make([]byte, maxMessage+1)
	for !a.done() {
		if ctx.Err() != nil {
			return &SilenceError{Links: took}
		}
		packets, wake, err := a.next()
		if err != nil {
			return err
		}
		for _, p := range packets {
			if p.to.IsValid() {
				_, _ = conn.WriteToUDPAddrPort(p.text, p.to) // a packet may be lost anywhere
			} else if links := a.sendEverywhere(conn, p.text); ctx.Err() == nil {
				took = links
			}
		}
		n, from, err := read(conn, buffer, wake)
		if err == nil {
			a.take(buffer[:n], from)
		} else if ctx.Err() == nil && !errors.Is(err, os.ErrDeadlineExceeded) {
			return fmt.Errorf("listen to neighbours: %w", err)
		}
	}
	return nil
}

// sendEverywhere returns the links that took the packet. A link that has just come up takes none for a second or two,
// while the kernel looks whether its address is free.
func (a *asking) sendEverywhere(conn *net.UDPConn, text []byte) (took []string) {
	links, err := net.Interfaces()
	if err != nil {
		return nil // tried again soon
	}
	for _, link := range links {
		const need = net.FlagUp | net.FlagMulticast
		if link.Flags&need != need || link.Flags&net.FlagLoopback != 0 || isPort(link.Name) || !a.links(link.Name) {
			continue
		}
		if _, err := conn.WriteToUDPAddrPort(text, netip.AddrPortFrom(everybody.WithZone(link.Name), Port)); err == nil {
			took = append(took, link.Name)
		}
	}
	return took
}

// isPort tells whether an interface belongs to a bridge or a bond, which speaks for it. The ends of pods' cables do.
func isPort(name string) bool {
	_, err := os.Lstat("/sys/class/net/" + name + "/master")
	return err == nil
}

func read(conn *net.UDPConn, buffer []byte, until time.Time) (int, netip.AddrPort, error) {
	if err := conn.SetReadDeadline(until); err != nil {
		return 0, netip.AddrPort{}, err
	}
	return conn.ReadFromUDPAddrPort(buffer)
}
