package tiebreaker

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/gofrs/flock"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/process"
	"github.com/muster-edge/muster/node/k3s/admin"
	"github.com/muster-edge/muster/node/k3s/thirdmember"
	"github.com/muster-edge/muster/p2p/witness"
)

// Speaker has a process of its own speak for the third member of etcd. While one machine writes alone, each write needs
// that member. So the process goes on when the agent restarts, crashes or is upgraded.
type Speaker struct {
	// Dir is the run directory. A file there says for whom to speak. The process has it locked, and ends when it is gone or
	// is another one.
	Dir string
	Log *slog.Logger

	child int // the last process that this agent started; 0 for none
}

const (
	// SpeakerCommand is the hidden command by which a program that has a [Speaker] becomes that process. It hands the word
	// after it to [ServeSpeaker].
	SpeakerCommand = "third-member"

	speakerFile = "third-member.json"
	speakerLog  = "third-member.log"
	// speakerPause is between two looks whether the file is still the same, and between two tries to listen: the process
	// before may have the port for a moment.
	speakerPause = time.Second

	maxSpeakerFile = 4 << 10
)

// voice is what the process is told. It is secret.
type voice struct {
	Member  uint64 `json:"member"`
	Witness string `json:"witness"`
	Ballot  []byte `json:"ballot"`
}

// Speak has the process speak for a member. If it does, nothing happens.
func (s *Speaker) Speak(member uint64, place witness.Spec, ballot []byte) error {
	s.reap()
	want, err := json.Marshal(voice{member, place.String(), ballot})
	if err != nil {
		return fmt.Errorf("speak for the third member of etcd: %w", err)
	}
	path := filepath.Join(s.Dir, speakerFile)
	if is, err := durable.ReadFileLimit(path, maxSpeakerFile); err == nil && bytes.Equal(is, want) && isLocked(path) {
		return nil
	}
	if err = durable.WriteFile(path, want, 0o600); err == nil {
		err = s.start(path)
	}
	if err != nil {
		return fmt.Errorf("speak for the third member of etcd: %w", err)
	}
	s.Log.Info("a process of its own speaks for the third member of etcd", "pid", s.child)
	return nil
}

// End has nobody speak any more.
func (s *Speaker) End() error {
	s.reap()
	if err := os.Remove(filepath.Join(s.Dir, speakerFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("speak no more for the third member of etcd: %w", err)
	}
	return nil
}

func isLocked(path string) bool {
	probe := flock.New(path, flock.SetFlag(os.O_RDONLY))
	defer probe.Close()
	free, err := probe.TryRLock()
	return err == nil && !free
}

// start passes the file, and with it the lock, to a new process. It calls flock(2) directly because gofrs/flock hides
// its descriptor and unlocks it on Close.
func (s *Speaker) start(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	if err := unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return err
	}
	process, err := process.StartDetached(filepath.Join(s.Dir, speakerLog), file, SpeakerCommand, path)
	if err != nil {
		return err
	}
	s.child = process.Pid
	return process.Release()
}

// reap takes note of the end of a process, which would stay a zombie.
func (s *Speaker) reap() {
	if s.child == 0 {
		return
	}
	if pid, err := unix.Wait4(s.child, nil, unix.WNOHANG, nil); pid != 0 || err != nil {
		s.child = 0
	}
}

// ServeSpeaker speaks for the third member of etcd until the file at path is another one. K3s's files are below root.
func ServeSpeaker(ctx context.Context, root, path string) error {
	file := process.InheritedFile(path)
	defer file.Close() // and with it the lock
	text, err := io.ReadAll(io.LimitReader(file, maxSpeakerFile))
	var told voice
	if err != nil || json.Unmarshal(text, &told) != nil {
		return fmt.Errorf("%s is started by the agent, not by hand", SpeakerCommand)
	}
	place, err := witness.ParseSpec(told.Witness)
	if err != nil {
		return err
	}
	log := process.InitDetached()
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		for isStill(file, path) && ctx.Err() == nil {
			_ = process.Sleep(ctx, speakerPause)
		}
		cancel()
	})
	defer watching.Wait()
	defer cancel()
	etcd, ballot := &admin.Cluster{Root: root}, witness.NewClient(place, told.Ballot)
	defer etcd.Close()
	defer ballot.Close()
	m := thirdmember.Member{ID: told.Member, Address: thirdmember.Address, Root: root, Ballot: ballot, Etcd: etcd, Log: log}
	for ctx.Err() == nil {
		if err := m.Run(ctx); err != nil {
			log.Warn("nobody speaks for the third member of etcd", "error", err)
			_ = process.Sleep(ctx, speakerPause)
		}
	}
	return nil
}

// isStill tells whether an open file is the one at path.
func isStill(file *os.File, path string) bool {
	own, err := file.Stat()
	if err != nil {
		return false
	}
	there, err := os.Stat(path)
	return err == nil && os.SameFile(own, there)
}
