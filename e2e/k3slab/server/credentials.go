package server

import (
	"context"
	"crypto/rand"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	mathrand "math/rand/v2"
	"os"
	"path/filepath"
	"strings"

	"github.com/muster-edge/muster/e2e/k3slab/bootstrap"
	"github.com/muster-edge/muster/e2e/k3slab/pki"
	"github.com/muster-edge/muster/e2e/k3slab/supervisor"
	"github.com/muster-edge/muster/e2e/k3slab/token"
)

// credentials are a cluster's tokens and CAs, stored in <data>/server.
type credentials struct {
	dir string
	// join is the client for --server. It is nil without that flag, or if the server was unreachable when this member
	// restarted.
	join *supervisor.Client
	// own is this server's full token.
	own           token.Token
	agentPassword string

	serverCA, clientCA, requestHeaderCA *pki.Authority
}

func (c *credentials) tls(names ...string) string {
	return filepath.Join(append([]string{c.dir, "tls"}, names...)...)
}

// prepareCredentials reconciles the bootstrap files with the datastore, generates those that are still missing, and
// issues this server's certificates, in the order of K3s's pkg/daemons/control/server.go, prepare.
func (s *server) prepareCredentials(ctx context.Context) error {
	tok, err := s.serverToken()
	if err != nil {
		return err
	}
	stored, err := s.loadBootstrapData(ctx, tok)
	if err != nil {
		return err
	}
	if stored != nil {
		s.stored.Store(&stored)
		if err := stored.Reconcile(s.credentials.dir); err != nil {
			return err
		}
	}
	if err := s.generateMissing(tok.Password); err != nil {
		return err
	}
	if stored == nil && s.backend != embeddedEtcd {
		// Of several servers that start at once on an external datastore, all use the files of the first to save.
		if stored, err = s.saveBootstrapData(ctx, tok.Password); err == nil && s.backend == externalEtcd {
			err = stored.Write(s.credentials.dir)
		}
		if err != nil {
			return err
		}
	}
	return s.issueCredentials(tok.Password)
}

// issueCredentials loads the CAs, and writes this server's tokens, certificates and kubeconfigs.
func (s *server) issueCredentials(password string) (err error) {
	c := &s.credentials
	if c.serverCA, err = pki.LoadAuthority(c.tls("server-ca")); err != nil {
		return err
	}
	if c.clientCA, err = pki.LoadAuthority(c.tls("client-ca")); err != nil {
		return err
	}
	if c.requestHeaderCA, err = pki.LoadAuthority(c.tls("request-header-ca")); err != nil {
		return err
	}
	c.own = token.Token{CAHash: token.CAHash(c.serverCA.PEM), User: token.Server, Password: password}
	if err := s.writeTokens(); err != nil {
		return err
	}
	if err := s.issueCertificates(); err != nil {
		return err
	}
	return s.writeKubeconfigs()
}

// serverToken returns the configured token, else the one of the last start, else a random one.
func (s *server) serverToken() (token.Token, error) {
	line, err := s.options.Token()
	if err != nil {
		return token.Token{}, err
	}
	if line != "" {
		return token.Parse(line, token.Server)
	}
	tok, err := readToken(filepath.Join(s.credentials.dir, "token"))
	if err != nil || tok.Password != "" {
		return tok, err
	}
	if s.options.Get("server", "") != "" {
		return tok, errors.New("--token is required to join a cluster")
	}
	secret := make([]byte, 16)
	if _, err := rand.Read(secret); err != nil {
		return tok, fmt.Errorf("draw a token: %w", err)
	}
	return token.Token{User: token.Server, Password: hex.EncodeToString(secret)}, nil
}

// generateMissing creates the bootstrap files that do not exist, and updates cred/passwd with the configured tokens
// (K3s's pkg/daemons/control/deps/deps.go, GenServerDeps). An empty file is not regenerated.
func (s *server) generateMissing(password string) error {
	c := &s.credentials
	if !exists(c.tls("service.key")) {
		key, err := pki.NewKey()
		if err != nil {
			return err
		}
		if err := pki.WriteKey(c.tls("service.key"), key); err != nil {
			return err
		}
	}
	for _, name := range []string{"client-ca", "server-ca", "request-header-ca", "etcd/server-ca", "etcd/peer-ca"} {
		if cert, key := pki.Pair(c.tls(name)); exists(cert) && exists(key) {
			continue
		}
		if err := pki.CreateAuthority(c.tls(name), "k3s-"+strings.ReplaceAll(name, "/", "-")); err != nil {
			return err
		}
	}
	line, err := s.options.AgentToken()
	if err != nil {
		return err
	}
	c.agentPassword = password
	if line != "" {
		agent, err := token.Parse(line, token.Node)
		if err != nil {
			return fmt.Errorf("agent token: %w", err)
		}
		c.agentPassword = agent.Password
	}
	path := filepath.Join(c.dir, bootstrap.PasswdFile)
	// K3s writes the file only if a user has changed, and then in a map's order (pkg/passwd/passwd.go).
	users := []string{c.agentPassword + ",node,node,k3s:agent\n", password + ",server,server,k3s:server\n"}
	inOrder, reversed := users[0]+users[1], users[1]+users[0]
	if current, err := os.ReadFile(path); err == nil && (string(current) == inOrder || string(current) == reversed) {
		return nil
	}
	return pki.WriteFile(path, []byte([]string{inOrder, reversed}[mathrand.IntN(2)]), 0o600)
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// writeTokens writes token, node-token and agent-token as K3s does. node-token is a symlink, and so is agent-token
// unless agents have their own token.
func (s *server) writeTokens() error {
	c := &s.credentials
	agent := token.Token{CAHash: c.own.CAHash, User: token.Node, Password: c.agentPassword}
	serverFile, agentFile := filepath.Join(c.dir, "token"), filepath.Join(c.dir, "agent-token")
	if err := pki.WriteFile(serverFile, []byte(c.own.Encode()+"\n"), 0o600); err != nil {
		return err
	}
	if err := link(serverFile, filepath.Join(c.dir, "node-token")); err != nil {
		return err
	}
	if agent.Password == c.own.Password {
		return link(serverFile, agentFile)
	}
	return pki.WriteFile(agentFile, []byte(agent.Encode()+"\n"), 0o600)
}

func (s *server) issueCertificates() error {
	c := &s.credentials
	kubernetes, err := serviceIP(s.serviceCIDR, kubernetesService)
	if err != nil {
		return err
	}
	sans := []string{
		"kubernetes", "kubernetes.default", "kubernetes.default.svc", "kubernetes.default.svc.cluster.local",
		"localhost", "127.0.0.1", "::1", kubernetes, s.host.Name, s.advertise,
	}
	sans = append(append(append(sans, s.host.IPs...), s.host.ExternalIPs...), s.options.Split("tls-san")...)
	client := func(base, name string, groups ...string) error {
		return c.clientCA.Issue(c.tls(base),
			pki.Leaf{CommonName: name, Organizations: groups, Usages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
	}
	return errors.Join(
		c.serverCA.Issue(c.tls("serving-kube-apiserver"),
			pki.Leaf{CommonName: "kube-apiserver", SANs: sans, Usages: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}}),
		c.requestHeaderCA.Issue(c.tls("client-auth-proxy"),
			pki.Leaf{CommonName: "system:auth-proxy", Usages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}),
		client("client-admin", "system:admin", "system:masters"),
		client("client-supervisor", "system:k3s-supervisor", "system:masters"),
		client("client-"+cloudControllerFiles, cloudController),
		client("client-controller", "system:kube-controller-manager"),
		client("client-scheduler", "system:kube-scheduler"),
		client("client-kube-apiserver", "system:apiserver", "system:masters"),
	)
}

// readToken returns the zero Token when there is no file.
func readToken(path string) (token.Token, error) {
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return token.Token{}, nil
	}
	if err != nil {
		return token.Token{}, fmt.Errorf("read the recorded token: %w", err)
	}
	t, err := token.Parse(string(b), token.Server)
	if err != nil {
		return token.Token{}, fmt.Errorf("read the recorded token: %w", err)
	}
	return t, nil
}

func link(target, path string) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("link %s: %w", path, err)
	}
	if err := os.Symlink(target, path); err != nil {
		return fmt.Errorf("link %s: %w", path, err)
	}
	return nil
}
