package site

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os/exec"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/lab"
)

// inNode runs fn in a node's network namespace. Sockets that it creates stay there.
func (s *testSite) inNode(name string, fn func() error) {
	s.t.Helper()
	require.NoError(s.t, lab.InNetNS(s.rows()[name].NetNS, fn))
}

// echoSession is a TCP connection over the mesh with continuous echo traffic.
type echoSession struct {
	lines atomic.Int64
	errCh chan error
}

func (s *testSite) startEcho(from, to string) *echoSession {
	s.t.Helper()
	address := s.assignments()[to].Address
	var listener net.Listener
	s.inNode(to, func() (err error) {
		listener, err = net.Listen("tcp", net.JoinHostPort(address, "7007"))
		return err
	})
	s.t.Cleanup(func() { _ = listener.Close() })
	go func() {
		c, err := listener.Accept()
		if err != nil {
			return
		}
		_, _ = io.Copy(c, c)
		_ = c.Close()
	}()
	var conn net.Conn
	s.inNode(from, func() (err error) {
		conn, err = net.DialTimeout("tcp", net.JoinHostPort(address, "7007"), shortTimeout)
		return err
	})
	s.t.Cleanup(func() { _ = conn.Close() })
	c := &echoSession{errCh: make(chan error, 1)}
	go func() {
		reader := bufio.NewReader(conn)
		for {
			if _, err := fmt.Fprintln(conn, "still here?"); err != nil {
				c.errCh <- err
				return
			}
			if _, err := reader.ReadString('\n'); err != nil {
				c.errCh <- err
				return
			}
			c.lines.Add(1)
			time.Sleep(20 * time.Millisecond) // paces the traffic
		}
	}()
	return c
}

// waitEcho waits for further echoes on the same connection.
func (s *testSite) waitEcho(c *echoSession) {
	s.t.Helper()
	before := c.lines.Load()
	s.eventually(shortTimeout, "the connection goes on", func() error {
		select {
		case err := <-c.errCh:
			require.NoError(s.t, err, "the connection ended")
		default:
		}
		if now := c.lines.Load(); now < before+20 {
			return fmt.Errorf("%d lines more", now-before)
		}
		return nil
	})
}

// startEchoSite starts a site without Kubernetes, and an echo session over a direct path.
func startEchoSite(t *testing.T, nodes int, from, to string) (*testSite, *echoSession) {
	t.Helper()
	config := newConfig(t)
	config.NoK3s = true
	s := startSite(t, nodes, config, withoutK3sBinary)
	s.waitReady(formTimeout)
	s.waitPaths(from, to, "direct")
	session := s.startEcho(from, to)
	s.waitEcho(session)
	return s, session
}

func TestLongMesh_ConnectionSurvivesRelayDirectSwitch(t *testing.T) {
	t.Parallel()
	s := startNATSite(t, 3, map[string]lab.NAT{"n2": lab.NATSymmetric, "n3": lab.NATSymmetric})
	s.waitPaths("n2", "n3", "relay")
	session := s.startEcho("n2", "n3")
	s.waitEcho(session)

	set := func(kind lab.NAT) {
		for _, name := range []string{"n2", "n3"} {
			require.NoError(t, s.SetNAT(context.WithoutCancel(t.Context()), name, kind))
		}
	}
	set(lab.NATRestricted)
	s.waitPaths("n2", "n3", "direct")
	s.waitEcho(session)

	set(lab.NATSymmetric)
	s.waitPaths("n2", "n3", "relay")
	s.waitEcho(session)
}

// DHCP gives a node a new address while its peers still have the old one.
func TestMesh_ConnectionSurvivesAddressChange(t *testing.T) {
	t.Parallel()
	s, session := startEchoSite(t, 2, "n1", "n2")

	old, err := s.NodeAddr("n2")
	require.NoError(t, err)
	raw := old.As4()
	raw[3] = 200
	lease := netip.AddrFrom4(raw)
	s.run("n2", "ip", "address", "del", old.String()+"/16", "dev", "eth0")
	s.run("n2", "ip", "address", "add", lease.String()+"/16", "dev", "eth0")
	raw[3] = 254
	s.run("n2", "ip", "route", "replace", "default", "via", netip.AddrFrom4(raw).String())
	s.waitEcho(session)
	s.waitPaths("n1", "n2", "direct")
	s.waitEcho(session)
}

// Two nodes get a second, private link and then lose the first.
func TestMesh_ConnectionFailsOverToSecondUplink(t *testing.T) {
	t.Parallel()
	s, session := startEchoSite(t, 3, "n2", "n3")

	rows := s.rows()
	out, err := exec.CommandContext(t.Context(), "ip", "link", "add", "uplink2", "netns", strconv.Itoa(rows["n2"].PID),
		"type", "veth", "peer", "name", "uplink2", "netns", strconv.Itoa(rows["n3"].PID)).CombinedOutput()
	require.NoError(t, err, string(out))
	for i, name := range []string{"n2", "n3"} {
		s.run(name, "ip", "address", "add", fmt.Sprintf("192.168.77.%d/24", i+1), "dev", "uplink2")
		s.run(name, "ip", "link", "set", "uplink2", "up")
	}
	require.NoError(t, s.Partition(t.Context(), []string{"n2"}, []string{"n3"}))
	s.waitEcho(session)
	s.waitPaths("n2", "n3", "direct")
	s.waitEcho(session)
}
