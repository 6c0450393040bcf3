// Package datasource reads a cloud-config from a cloud-init NoCloud volume: a CD, USB drive or small disk with the
// label cidata and the files user-data and meta-data. The result is saved under /oem and loaded like any other
// configuration.
//
// yip's "datasource" step is not suitable. It ignores meta-data, makes the token world-readable, executes user data
// that is not a cloud-config, and takes effect only on the next boot.
package datasource

import (
	"bytes"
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
	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/internal/durable"
)

// Dir is the directory that Kairos also uses. It sorts after /oem/90_custom.yaml and so overrides it.
const Dir = "/oem/95_userdata"

// userDataFile is the copy of user-data in [Dir].
const userDataFile = "userdata.yaml"

// labelLinks are the udev symlinks for the two labels that cloud-init accepts.
var labelLinks = []string{"/dev/disk/by-label/cidata", "/dev/disk/by-label/CIDATA"}

// pollInterval is the interval between checks for a volume.
const pollInterval = 200 * time.Millisecond

// deviceTimeout is the time after boot by which all volumes should have appeared. A USB drive behind a hub takes
// several seconds.
const deviceTimeout = 15 * time.Second

// Find returns the device of the NoCloud volume, or "" if there is none. up is the machine's uptime; Find polls until
// that reaches deviceTimeout.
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

// Data is the content of a NoCloud volume.
type Data struct {
	UserData     []byte // user-data: a cloud-config whose keys are not yet validated; nil: see Restrict
	Hostname     string // local-hostname of meta-data; empty: none
	Network      []byte // network-config as a cloud-config; empty if absent or invalid
	NetworkError string // why network-config was ignored
}

// ErrInvalid indicates a volume with invalid user-data or meta-data. The wrapping error explains how to fix it.
var ErrInvalid = errors.New("is invalid")

// Read reads a volume from a device or file. It does not mount it, because the kernel may lack the file system driver.
func Read(device string) (d Data, err error) {
	defer func() {
		// go-diskfs 1.9 panics on some damaged file systems.
		if panicked := recover(); panicked != nil {
			d, err = Data{}, fmt.Errorf("%s: corrupt file system: %v", device, panicked)
		}
	}()
	f, err := os.Open(device)
	if err != nil {
		return d, err
	}
	defer f.Close() // read-only
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return d, fmt.Errorf("read %s: %w", device, err)
	}
	// diskfs.Open would use the device's block size for ISO 9660, which is wrong for an ISO image on a disk.
	volume, err := (&disk.Disk{
		Backend: file.New(f, true), Size: size, LogicalBlocksize: 512, DefaultBlocks: true,
	}).GetFilesystem(0)
	if err != nil {
		return d, fmt.Errorf("%s: not a FAT or ISO 9660 file system: %w", device, err)
	}
	if d.UserData, err = readFile(volume, "user-data"); err != nil {
		return Data{}, fmt.Errorf("config drive %s %w: read user-data: %w", device, ErrInvalid, err)
	}
	if reason := config.CheckFormat(d.UserData); reason != "" {
		return Data{}, fmt.Errorf("user-data on %s %w: %s", device, ErrInvalid, reason)
	}
	if meta, err := readFile(volume, "meta-data"); err == nil { // meta-data is optional
		var legacyNetwork bool
		if d.Hostname, legacyNetwork, err = parseMetaData(meta); err != nil {
			return Data{}, fmt.Errorf("meta-data on %s %w: %w", device, ErrInvalid, err)
		}
		if legacyNetwork {
			d.NetworkError = "network-interfaces in meta-data is not supported"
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

// readFile reads at most one byte more than config.MaxSize, so that the caller can detect an oversized file.
func readFile(volume fs.FS, name string) ([]byte, error) {
	f, err := volume.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close() // read-only
	return io.ReadAll(io.LimitReader(f, config.MaxSize+1))
}

// parseMetaData returns the host name. legacyNetwork reports whether meta-data has network-interfaces, the predecessor
// of network-config.
func parseMetaData(text []byte) (hostname string, legacyNetwork bool, err error) {
	var parsed struct {
		Hostname   string    `yaml:"local-hostname"`
		Interfaces yaml.Node `yaml:"network-interfaces"`
	}
	if yaml.Unmarshal(text, &parsed) != nil {
		return "", false, errors.New("expected YAML such as `local-hostname: node1`")
	}
	return parsed.Hostname, !parsed.Interfaces.IsZero(), nil
}

// Restrict returns the part of the data that a machine with these sources accepts. dir is its directory for [Data.Save].
// A machine with a token takes only the hostname and the network, because a cloud-config runs commands as root. UserData
// is then nil, so that Save keeps that of an earlier volume. The error wraps [ErrInvalid].
func (d Data) Restrict(ctx context.Context, src config.Sources, dir string) (Data, error) {
	path := filepath.Join(dir, userDataFile)
	if _, _, err := config.Load(ctx, src); errors.As(err, new(*config.InvalidError)) {
		src.Overlay = map[string][]byte{path: nil} // a volume may correct the mistake of an earlier one
	}
	if config.TrustsConfigDrive(src) {
		return d, nil
	}
	if saved, _ := os.ReadFile(path); !bytes.Equal(saved, d.UserData) { // the first volume may still be attached
		root, _ := config.ParseOverlay("user-data", d.UserData) // its other keys do not matter
		if name := root.Get("hostname"); !name.IsBlank() {
			d.Hostname = name.Text
		}
		d.UserData = nil
	}
	// The name must not make the configuration invalid, which would let the next volume replace it.
	if reason := config.CheckHostname(d.Hostname); d.Hostname != "" && reason != "" {
		return Data{}, fmt.Errorf("the hostname on the config drive %w: it %s", ErrInvalid, reason)
	}
	return d, nil
}

// Save writes the data to dir as cloud-config files, replacing those of an earlier volume. user-data sorts last, so its
// hostname wins, as in cloud-init. Only root can read the files, because they contain the token.
func (d Data) Save(dir string) error {
	err := os.MkdirAll(dir, 0o700)
	if err == nil {
		err = saveHostname(filepath.Join(dir, "meta-data.yaml"), d.Hostname)
	}
	if err == nil {
		err = writeOrRemove(filepath.Join(dir, "network.yaml"), d.Network)
	}
	if err == nil && d.UserData != nil {
		err = durable.WriteFile(filepath.Join(dir, userDataFile), d.UserData, 0o600)
	}
	if err != nil {
		return fmt.Errorf("save configuration from config drive: %w", err)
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

// writeOrRemove writes text to path, or removes the file if text is empty.
func writeOrRemove(path string, text []byte) error {
	if len(text) > 0 {
		return durable.WriteFile(path, text, 0o600)
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
