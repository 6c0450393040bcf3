package k3s

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/muster-edge/muster/node/k3s/flags"
	"github.com/muster-edge/muster/node/k3s/upstream"
)

// maxUserConfigSize bounds a K3s configuration file that is not ours, in bytes.
const maxUserConfigSize = 1 << 20

// argv returns the user's arguments as words, and none of them sets what the site decides.
func (s Spec) argv() ([]string, error) {
	all, err := flags.SplitArgs(s.Args)
	if err != nil {
		return nil, fmt.Errorf("k3s %w", err)
	}
	parsedFlags, _ := flags.Parse(all)
	for _, flag := range parsedFlags {
		if flags.Reserved[flag.Name] != "" {
			return nil, fmt.Errorf("k3s argument %s %w", flags.WithDashes(flag.Name), ErrReserved)
		}
	}
	// K3s's documentation says that a list on the command line replaces that of the files, and its source appends (see
	// upstream.ConfigDir). Repeating the values is correct in both cases.
	lists := s.listFlags()
	for _, name := range slices.Sorted(maps.Keys(lists)) { // an unchanged unit must stay unchanged
		for _, value := range lists[name] {
			if len(flags.Values(parsedFlags, name)) > 0 {
				all = append(all, "--"+name+"="+value)
			}
		}
	}
	return all, nil
}

// checkUserConfig refuses what other configuration files of K3s decide in the
// site's place. K3s merges them all, so that a forgotten "server:" in one would
// make the first server of a site join elsewhere. root is prepended.
func checkUserConfig(root string) error {
	for _, path := range userConfigFiles(root) {
		file, err := readConfig(path)
		if err != nil {
			continue // K3s reports a file that it cannot read either
		}
		for _, flag := range file {
			if flags.Reserved[flag.Name] != "" {
				return fmt.Errorf("%s in %s %w", flag.Name, strings.TrimPrefix(path, root), ErrReserved)
			}
		}
	}
	return nil
}

// userConfigFiles returns the paths of K3s's configuration files other than Muster's. They need not exist.
func userConfigFiles(root string) []string {
	files, _ := filepath.Glob(root + upstream.ConfigDir + "/*.y*ml") // fails only for a malformed pattern
	return slices.DeleteFunc(append(files, root+upstream.ConfigFile), func(path string) bool { return path == root+configFile })
}

// userFileFlags returns the flags in those of userConfigFiles that can be read.
func userFileFlags(root string) (all []flags.Flag) {
	for _, path := range userConfigFiles(root) {
		file, _ := readConfig(path)
		all = append(all, file...)
	}
	return all
}

// readConfig returns the flags in a file.
func readConfig(path string) ([]flags.Flag, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, maxUserConfigSize+1))
	if err != nil {
		return nil, err
	}
	if len(text) > maxUserConfigSize {
		return nil, fmt.Errorf("more than %d bytes", maxUserConfigSize)
	}
	file, err := flags.ParseFile(text)
	if err != nil { // which may quote a secret
		return nil, errors.New("it is not a YAML mapping")
	}
	return file, nil
}
