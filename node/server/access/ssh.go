package access

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"

	"github.com/libp2p/go-libp2p/core/network"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles"
)

// sshAddr is the only target of the SSH tunnel. sshd sees a local client, so its source restrictions do not apply.
const sshAddr = "127.0.0.1:22"

// SSHHostKeys returns the public keys of the machine's SSH server. The recovery system has new ones after each boot.
func SSHHostKeys(context.Context, api.Empty) (keys []string, _ error) {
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

// handleSSH forwards an admin's stream to sshd. It is audited at its start, because it may end with a reboot.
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
