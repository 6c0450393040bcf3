package access

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/libp2p/go-libp2p/core/network"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles"
)

// SSHServer serves the admins' SSH connections.
type SSHServer interface {
	backend
	HostKeys() ([]string, error)
}

// HandleHostKeys returns the handler from which a laptop learns the server's keys.
func HandleHostKeys(server SSHServer) api.Handler {
	return api.Handle(api.GetSSHHostKeys, func(context.Context, api.Empty) ([]string, error) { return server.HostKeys() })
}

// SystemSSH is the machine's sshd. It sees a local client, so its source restrictions do not apply.
var SystemSSH SSHServer = systemSSH{"127.0.0.1:22"}

type systemSSH struct{ localServer }

func (systemSSH) HostKeys() (keys []string, _ error) {
	files, _ := filepath.Glob("/etc/ssh/ssh_host_*_key.pub") // the pattern is valid
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		keys = append(keys, strings.TrimSpace(string(text)))
	}
	if len(keys) == 0 {
		return nil, errors.New("the machine has no host key in /etc/ssh; its SSH server is missing or still starting")
	}
	return keys, nil
}

// handleSSH forwards an admin's stream to the SSH server. It is audited at its start, because it may end with a reboot.
func (s *Server) handleSSH(stream network.Stream) {
	key := stream.Conn().RemotePeer().String()
	user, known := s.authorizer.Users.LookupUser(roles.NodeID(key))
	allowed := known && user.Level.Includes(roles.LevelAdmin) && s.authorizer.Log.hasCapacity(key)
	entry := api.AuditEntry{User: user.Name, Role: user.Level, Peer: key, Route: "SSH", Outcome: outcomeDone}
	if !allowed {
		entry.Outcome = outcomeRefused
	}
	s.authorizer.Log.add(entry, !allowed)
	if !allowed {
		_ = stream.Reset() // the client has learned the reason from GetSSHHostKeys
		return
	}
	s.ssh.handleStream(stream)
}

// CloseUnauthorizedSSH closes the SSH tunnels of users who are no longer admins.
func (s *Server) CloseUnauthorizedSSH() {
	s.ssh.interruptUnless(func(id roles.NodeID) bool {
		user, known := s.authorizer.Users.LookupUser(id)
		return known && user.Level.Includes(roles.LevelAdmin)
	})
}

// HasSSHSessions reports whether any SSH tunnel is open.
func (s *Server) HasSSHSessions() bool {
	s.ssh.mu.Lock()
	defer s.ssh.mu.Unlock()
	return len(s.ssh.conns) > 0
}

// sshGracePeriod lets a command that reboots the machine report its result.
const sshGracePeriod = 2 * time.Second

func (s *Server) closeSSH() {
	defer s.ssh.cancel()
	defer time.AfterFunc(sshGracePeriod, s.ssh.cancel).Stop()
	s.ssh.wg.Wait()
}
