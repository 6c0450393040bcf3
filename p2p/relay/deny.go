package relay

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/p2p/identity"
)

const (
	denyFileInterval = time.Second
	maxDenyFileSize  = 1 << 20 // bytes
)

// Deny replaces the keys whose requests the relay rejects, and closes the connections of those keys.
func (s *Server) Deny(keys []peer.ID) {
	denied := map[peer.ID]bool{}
	for _, key := range keys {
		denied[key] = true
	}
	var open []*conn
	s.mu.Lock()
	s.denied = denied
	for c, key := range s.clients {
		if denied[key] {
			open = append(open, c)
		}
	}
	s.mu.Unlock()
	for _, c := range open {
		s.tasks.Go(func() { _ = c.Close() }) // closing TLS blocks for seconds if the client does not read
	}
}

// admit records whose connection c is until release is called. It fails if the key is denied.
func (s *Server) admit(c *conn, key peer.ID) (release func(), _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.denied[key] {
		return nil, ErrDenied
	}
	s.clients[c] = key
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.clients, c)
	}, nil
}

// deniedAmong returns those of keys that the relay denies.
func (s *Server) deniedAmong(keys []peer.ID) []peer.ID {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(keys, func(key peer.ID) bool { return !s.denied[key] })
}

// WatchDenyFile denies the keys in a file, and follows its changes until the server is closed. It fails if the file
// cannot be loaded now. Later failures are logged, and leave the list as it is.
func (s *Server) WatchDenyFile(path string) error {
	loaded := readDenyFile(path)
	if err := s.loadDenyFile(path, loaded); err != nil {
		return err
	}
	s.tasks.Go(func() {
		for previous := loaded; process.Sleep(s.tasks.Ctx, denyFileInterval) == nil; {
			// A file that is overwritten in place is incomplete for a moment, so two reads must agree.
			current := readDenyFile(path)
			if current.equal(previous) && !current.equal(loaded) {
				loaded = current
				s.reloadDenyFile(path, current)
			}
			previous = current
		}
	})
	return nil
}

// denyFile is the result of reading a deny file.
type denyFile struct {
	text string
	err  error
}

func readDenyFile(path string) denyFile {
	text, err := durable.ReadFileLimit(path, maxDenyFileSize)
	return denyFile{string(text), err}
}

func (f denyFile) equal(other denyFile) bool {
	return f.text == other.text && (f.err == nil) == (other.err == nil)
}

func (s *Server) reloadDenyFile(path string, f denyFile) {
	if f.err == nil && f.text == "" { // the result of a failed download or a full disk
		f.err = errors.New("the file is empty; to deny no key, leave a comment in it")
	}
	if err := s.loadDenyFile(path, f); err != nil {
		s.log.Error("keeping the previous deny list", "error", err)
	}
}

func (s *Server) loadDenyFile(path string, f denyFile) error {
	if f.err != nil {
		return fmt.Errorf("read deny file %s: %w", path, f.err)
	}
	keys, err := ParseDenyList(f.text)
	if err != nil {
		return fmt.Errorf("read deny file %s: %w", path, err)
	}
	s.Deny(keys)
	s.log.Info("loaded the deny list", "path", path, "entries", len(keys))
	return nil
}

// ParseDenyList parses one key per line. A # starts a comment. Errors quote nothing, because the wrong file may hold
// secrets.
func ParseDenyList(text string) (keys []peer.ID, _ error) {
	for i, line := range strings.Split(strings.TrimPrefix(text, "\ufeff"), "\n") {
		line, _, _ = strings.Cut(line, "#")
		if line = strings.TrimSpace(line); line == "" {
			continue
		}
		key, ok := identity.Parse(line)
		if !ok {
			return nil, fmt.Errorf("line %d: expected one key as `muster user list` shows it, or a # comment", i+1)
		}
		keys = append(keys, key)
	}
	return keys, nil
}
