// Package shell is the SSH server behind `muster ssh` on Muster's OS. It gives the shell of the calling process's user to
// every connection, so the caller must have authenticated an admin. It listens on no port.
//
// The machine's sshd is of no use for a repair: its logins come from the cloud-config, and its host keys and settings
// from the disk, and these are what may be damaged or locked.
package shell

import (
	"context"
	"crypto/ed25519"
	"io"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"

	"github.com/gofrs/flock"
	"golang.org/x/crypto/ssh"

	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity"
)

// sessionLock, in the run directory, has a shared lock for each connection.
const sessionLock = "ssh.lock"

// Server serves sessions and local port forwarding (RFC 4254).
type Server struct {
	// Identity determines the host key.
	Identity *identity.Identity
	RunDir   string
}

// InUse reports whether any process of this machine serves a connection.
func InUse(runDir string) bool {
	lock := flock.New(filepath.Join(runDir, sessionLock))
	defer lock.Close()
	isFree, err := lock.TryLock()
	return err == nil && !isFree
}

func (s Server) hostKey() (ssh.Signer, error) {
	return ssh.NewSignerFromKey(ed25519.NewKeyFromSeed(s.Identity.DeriveSeed("muster ssh host key v1")))
}

// HostKeys returns the server's public key, as in known_hosts.
func (s Server) HostKeys() ([]string, error) {
	key, err := s.hostKey()
	if err != nil {
		return nil, err
	}
	return []string{strings.TrimSpace(string(ssh.MarshalAuthorizedKey(key.PublicKey())))}, nil
}

// Serve serves conn until it is closed. Commands that still run then get SIGHUP.
func (s Server) Serve(ctx context.Context, conn p2p.HalfCloseConn) error {
	key, err := s.hostKey()
	if err != nil {
		return err
	}
	config := &ssh.ServerConfig{NoClientAuth: true}
	config.AddHostKey(key)
	server, channels, requests, err := ssh.NewServerConn(conn, config)
	if err != nil {
		return err
	}
	defer server.Close()
	lock := flock.New(filepath.Join(s.RunDir, sessionLock))
	defer lock.Close()
	if os.MkdirAll(s.RunDir, 0o755) == nil {
		_ = lock.RLock() // it only postpones a reboot, and must not prevent a login
	}

	ctx, cancel := context.WithCancel(ctx)
	var handlers sync.WaitGroup
	defer handlers.Wait()
	defer cancel()
	handlers.Go(func() { ssh.DiscardRequests(requests) })
	for request := range channels {
		switch request.ChannelType() {
		case "session":
			handlers.Go(func() { serveSession(request) })
		case "direct-tcpip":
			handlers.Go(func() { forwardPort(ctx, request) })
		default:
			_ = request.Reject(ssh.UnknownChannelType, "not supported") // fails only if the client has left
		}
	}
	return nil
}

// forwardPort serves one connection of `ssh -L`. The client sees any failure as the end of the channel.
func forwardPort(ctx context.Context, request ssh.NewChannel) {
	var target struct {
		Host   string
		Port   uint32
		Origin []byte `ssh:"rest"`
	}
	var conn net.Conn
	err := ssh.Unmarshal(request.ExtraData(), &target)
	if err == nil {
		conn, err = new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort(target.Host, strconv.Itoa(int(target.Port))))
	}
	if err != nil {
		_ = request.Reject(ssh.ConnectionFailed, err.Error())
		return
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	channel, requests, err := request.Accept()
	if err != nil {
		return
	}
	var copying sync.WaitGroup
	defer copying.Wait()
	copying.Go(func() { ssh.DiscardRequests(requests) })
	copying.Go(func() {
		_, _ = io.Copy(conn, channel)
		_ = conn.(*net.TCPConn).CloseWrite()
	})
	_, _ = io.Copy(channel, conn)
	_ = channel.Close()
}
