package k3s

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/muster-edge/muster/k3s/flags"
	"github.com/muster-edge/muster/k3s/upstream"
)

// maxUserConfigSize limits a user's K3s configuration file, in bytes.
const maxUserConfigSize = 1 << 20

// argv returns the user's arguments as words. It fails if one sets a reserved flag.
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
	// upstream.ConfigDir). Repeating the values is correct in both cases. It also restores them after a drop-in without
	// "+" has replaced them.
	lists, userFlags := s.listFlags(), append(parsedFlags, s.fileFlags...)
	for _, name := range slices.Sorted(maps.Keys(lists)) { // sorted, so that the unit file is stable
		for _, value := range lists[name] {
			if len(flags.Values(userFlags, name)) > 0 {
				all = append(all, "--"+name+"="+value)
			}
		}
	}
	return all, nil
}

// checkUserConfig rejects reserved flags in the user's K3s configuration files. K3s merges all files, so a forgotten
// "server:" would make a site's first server join another cluster. root is prepended to the paths.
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
	files, _ := filepath.Glob(root + upstream.ConfigDir + "/*") // fails only for a malformed pattern
	return slices.DeleteFunc(append(files, root+upstream.ConfigFile), func(path string) bool {
		return path == root+configFile || !flags.IsConfigFile(strings.TrimPrefix(path, root))
	})
}

// UserFlags returns the flags that the user's arguments, environment and files give K3s, and the conflicts between
// them. After an error the result lacks a source. root is prepended to the paths of the files.
func (s Spec) UserFlags(root string) ([]flags.Flag, []flags.Conflict, error) {
	sources := flags.Sources{Files: map[string][]byte{}, Args: s.Args, Env: s.Env}
	var readErr error
	for _, path := range userConfigFiles(root) {
		switch text, err := readUserFile(path); {
		case err == nil:
			sources.Files[strings.TrimPrefix(path, root)] = text
		case !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.EISDIR):
			readErr = err
		}
	}
	all, conflicts, err := sources.Merge()
	return all, conflicts, errors.Join(readErr, err)
}

// userFileFlags returns the flags in those of userConfigFiles that can be read.
func userFileFlags(root string) (all []flags.Flag) {
	for _, path := range userConfigFiles(root) {
		file, _ := readConfig(path)
		all = append(all, file...)
	}
	return all
}

func readUserFile(path string) ([]byte, error) {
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
		return nil, fmt.Errorf("%s exceeds %d bytes", path, maxUserConfigSize)
	}
	return text, nil
}

// readConfig returns the flags in a file.
func readConfig(path string) ([]flags.Flag, error) {
	text, err := readUserFile(path)
	if err != nil {
		return nil, err
	}
	file, err := flags.ParseFile(text)
	if err != nil { // the error may quote a secret
		return nil, errors.New("the file is not a YAML mapping")
	}
	return file, nil
}
