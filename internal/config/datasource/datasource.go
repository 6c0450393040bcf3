// Package datasource takes a cloud-config from a medium that lies in a machine: a CD, a stick or a small disk as
// cloud-init's NoCloud has it, with the label cidata and the files user-data and meta-data. What was taken is kept as
// files below /oem, and is read from there like every other configuration.
//
// yip's own step "datasource" would not do. It passes meta-data over, lets everybody read the token, runs what is no
// cloud-config, and what it brings counts only from the next start.
package datasource

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/diskfs/go-diskfs/backend/file"
	"github.com/diskfs/go-diskfs/disk"
	"gopkg.in/yaml.v3"

	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/internal/durable"
)

// Dir is where Kairos keeps it, too. It comes after /oem/90_custom.yaml, and so wins over it.
const Dir = "/oem/95_userdata"

// labelLinks are udev's, by the two labels that cloud-init takes.
var labelLinks = []string{"/dev/disk/by-label/cidata", "/dev/disk/by-label/CIDATA"}

// pollInterval is the pause between two looks for a medium.
const pollInterval = 200 * time.Millisecond

// deviceTimeout is when the last medium of a machine has appeared, counted from the kernel's start: a stick behind a hub takes
// some seconds.
const deviceTimeout = 15 * time.Second

// Find returns the device of a medium, empty if there is none. It waits for one that may still appear in a machine that
// has been up for so long.
func Find(ctx context.Context, up time.Duration) string {
	ctx, cancel := context.WithTimeout(ctx, deviceTimeout-up)
	defer cancel()
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for {
		for _, link := range labelLinks {
			if _, err := os.Stat(link); err == nil {
				return link
			}
		}
		select {
		case <-ctx.Done():
			return ""
		case <-tick.C:
		}
	}
}

// Data is what a medium says.
type Data struct {
	UserData     []byte // user-data: a cloud-config, whose keys nobody has looked at
	Hostname     string // local-hostname of meta-data; empty: none
	Network      []byte // a cloud-config that does what network-config says; empty: there is none, or it is NetworkError
	NetworkError string // why network-config does not count
}

// ErrInvalid is of a medium whose user-data is no cloud-config. The message says what to do.
var ErrInvalid = errors.New("is not taken")

// Read reads a medium, a device or a file. It mounts nothing: the kernel may lack the file system.
func Read(device string) (d Data, err error) {
	defer func() {
		// go-diskfs 1.9 panics on some damaged file systems.
		if panicked := recover(); panicked != nil {
			d, err = Data{}, fmt.Errorf("%s: its file system is damaged: %v", device, panicked)
		}
	}()
	f, err := os.Open(device)
	if err != nil {
		return d, err
	}
	defer f.Close() // only read
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return d, fmt.Errorf("read %s: %w", device, err)
	}
	// Not diskfs.Open: it takes the device's block size for that of an ISO 9660, which may lie on a disk.
	volume, err := (&disk.Disk{
		Backend: file.New(f, true), Size: size, LogicalBlocksize: 512, DefaultBlocks: true,
	}).GetFilesystem(0)
	if err != nil {
		return d, fmt.Errorf("%s: neither FAT nor ISO 9660: %w", device, err)
	}
	if d.UserData, err = readFile(volume, "user-data"); err != nil {
		return Data{}, fmt.Errorf("%s %w: it has no file user-data that can be read: %w", device, ErrInvalid, err)
	}
	if reason := config.CheckFormat(d.UserData); reason != "" {
		return Data{}, fmt.Errorf("user-data of %s %w: %s", device, ErrInvalid, reason)
	}
	if meta, err := readFile(volume, "meta-data"); err == nil { // Muster needs none
		var legacyNetwork bool
		if d.Hostname, legacyNetwork, err = parseMetaData(meta); err != nil {
			return Data{}, fmt.Errorf("meta-data of %s %w: %w", device, ErrInvalid, err)
		}
		if legacyNetwork {
			d.NetworkError = "it stands in meta-data, as network-interfaces"
		}
	}
	if network, err := readFile(volume, "network-config"); err == nil {
		if d.Network, err = convertNetworkConfig(network); err != nil {
			d.NetworkError = err.Error()
		} else {
			d.NetworkError = ""
		}
	}
	return d, nil
}

// readFile reads at most one byte over the limit, which is then refused by name.
func readFile(volume fs.FS, name string) ([]byte, error) {
	f, err := volume.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close() // only read
	return io.ReadAll(io.LimitReader(f, config.MaxSize+1))
}

// parseMetaData returns the machine's name. older: the addresses stand there, too, in the form that network-config replaced.
func parseMetaData(text []byte) (hostname string, legacyNetwork bool, err error) {
	var parsed struct {
		Hostname   string    `yaml:"local-hostname"`
		Interfaces yaml.Node `yaml:"network-interfaces"`
	}
	if yaml.Unmarshal(text, &parsed) != nil {
		return "", false, errors.New("it must be YAML, such as `local-hostname: box1`")
	}
	return parsed.Hostname, !parsed.Interfaces.IsZero(), nil
}

// Save makes a configuration of it in a folder, in place of what an earlier medium said. user-data comes last there, so
// that a hostname of its own wins, as in cloud-init. Only root can read it: it holds the token.
func (d Data) Save(dir string) error {
	err := os.MkdirAll(dir, 0o700)
	if err == nil {
		err = saveHostname(filepath.Join(dir, "meta-data.yaml"), d.Hostname)
	}
	if err == nil {
		err = writeOrRemove(filepath.Join(dir, "network.yaml"), d.Network)
	}
	if err == nil {
		err = durable.WriteFile(filepath.Join(dir, "userdata.yaml"), d.UserData, 0o600)
	}
	if err != nil {
		return fmt.Errorf("keep the configuration of a medium: %w", err)
	}
	return nil
}

func saveHostname(path, name string) error {
	if name == "" {
		return writeOrRemove(path, nil)
	}
	text, err := yaml.Marshal(map[string]string{"hostname": name})
	if err != nil {
		return err
	}
	return writeOrRemove(path, append([]byte(config.Headers[0]+"\n"), text...))
}

// writeOrRemove writes a file, or removes it where there is nothing to write.
func writeOrRemove(path string, text []byte) error {
	if len(text) > 0 {
		return durable.WriteFile(path, text, 0o600)
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
