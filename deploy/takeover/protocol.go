package takeover

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/muster-edge/muster/deploy"
)

// Request is what a machine is asked before anything is done to it. The kernel follows, then, once a person has agreed,
// the system.
type Request struct {
	Image  string              // its id
	Disk   deploy.DiskSelector // what the configuration says of the disk
	Config []byte              // the cloud-config that the machine gets
	// Cmdline is appended to the live system's kernel command line.
	Cmdline    string
	KernelSize int64 // bytes of what follows
	InitrdSize int64 // bytes of the initramfs that follows then
	SlotSize   int64 // bytes of the slot file
	MemorySize int64 // bytes of it that are not empty, which are in memory while it installs
}

// Response is what the machine says.
type Response struct {
	Name string // its host name, and its system
	Disk deploy.RunningDisk
	// Preserved are the addresses and keys that stay, in words.
	Preserved []string
	// Blockers are all the reasons why it cannot be taken over, with what to do. Nothing was changed.
	Blockers []string
	// CanLogIn tells whether the person who came can log in to the live system, too.
	CanLogIn bool
	// Deferred says that the machine is a node, and leaves its system when its site can spare it.
	Deferred bool
}

// result is what becomes of the system that was sent. The machine starts it once the connection's other side is closed.
type result struct {
	Error      string // why it does not start; nothing was changed
	WaitingFor string // what a node waits for before it restarts
}

// maxMessageSize bounds what another machine says.
const maxMessageSize = 1 << 20

func send(w io.Writer, message any) error {
	text, err := json.Marshal(message)
	if err == nil {
		_, err = w.Write(append(text, '\n'))
	}
	return err
}

// receive reads one line and nothing of what follows it.
func receive(r io.Reader, message any) error {
	var line []byte
	for one := make([]byte, 1); ; {
		if _, err := io.ReadFull(r, one); err != nil {
			return err
		}
		if one[0] == '\n' {
			break
		}
		if line = append(line, one[0]); len(line) > maxMessageSize {
			return errors.New("this is no message")
		}
	}
	if err := json.Unmarshal(line, message); err != nil {
		return fmt.Errorf("read a message: %w", err)
	}
	return nil
}
