package access

import (
	"io"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/roles"
)

func TestSSHTunnel_IsForAdminsAuditedAtStartAndClosedOnDemotion(t *testing.T) {
	sshd, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer sshd.Close()
	go func() {
		for conn, err := sshd.Accept(); err == nil; conn, err = sshd.Accept() {
			go func() { _, _ = io.Copy(conn, conn); _ = conn.Close() }()
		}
	}()
	secret, err := token.Generate(token.Options{})
	require.NoError(t, err)
	node, users, laptops := newHost(t, secret.Network(""), identity.StatusUser), fakeUsers{}, map[string]*p2p.Host{}
	idOf := func(name string) roles.NodeID { return roles.NodeID(laptops[name].ID().String()) }
	for name, level := range map[string]roles.AccessLevel{"anna": "admin", "bob": "admin", "olaf": "operator"} {
		laptops[name] = newHost(t, token.Network{}, identity.StatusMember)
		users[idOf(name)] = roles.User{Name: name, Level: level}
	}
	authorizer := newAuthorizer(t)
	authorizer.Users = users
	server := Serve(node, authorizer, systemSSH{localServer(sshd.Addr().String())}, slog.New(slog.DiscardHandler))
	defer server.Close()
	open := func(name string) io.ReadWriter {
		require.NoError(t, laptops[name].Connect(t.Context(), peer.AddrInfo{ID: node.ID(), Addrs: node.Addrs()}))
		s, err := laptops[name].Open(t.Context(), node.ID(), api.SSHProtocol)
		require.NoError(t, err)
		require.NoError(t, s.SetDeadline(time.Now().Add(time.Minute)))
		return s
	}
	echoes := func(s io.ReadWriter) bool {
		_, _ = s.Write([]byte("x"))
		_, err := s.Read(make([]byte, 1))
		return err == nil
	}

	require.False(t, echoes(open("olaf")))
	require.False(t, server.HasSSHSessions())
	anna, bob, again := open("anna"), open("bob"), open("anna")
	require.True(t, echoes(anna) && echoes(bob) && echoes(again))
	require.True(t, server.HasSSHSessions())
	entries, err := authorizer.Log.Entries()
	require.NoError(t, err)
	var audit []string
	for _, e := range entries {
		audit = append(audit, e.User+" "+e.Route+" "+e.Outcome)
	}
	require.ElementsMatch(t, []string{"olaf SSH refused", "anna SSH done", "anna SSH done", "bob SSH done"}, audit)

	// No earlier run has seen bob as an admin, as when a machine that accepted its own p2p.users joins a site.
	users[idOf("bob")] = roles.User{Name: "bob", Level: roles.LevelOperator}
	_, err = server.Reconcile(t.Context(), &site.Snapshot{View: decisions.NewView(1)})
	require.NoError(t, err)
	require.Eventually(t, func() bool { return !echoes(bob) }, time.Minute, time.Millisecond)
	require.True(t, echoes(anna))
	server.ssh.interrupt() // or Close would wait for anna
}
