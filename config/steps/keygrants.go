package steps

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/mudler/yip/pkg/logger"
	"github.com/mudler/yip/pkg/plugins"
	"github.com/mudler/yip/pkg/schema"
	"github.com/twpayne/go-vfs/v5"

	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/internal/durable"
)

// Home directories persist and yip only adds SSH keys, so a key removed from the configuration would stay authorized.
// Muster therefore records the keys that it adds, and revokes them once they leave the configuration. Keys that users
// added themselves are kept.

// grantsFile records the grants as a JSON list.
const grantsFile = "/usr/local/.muster/ssh-keys.json"

// grant is a set of lines that the configuration put into one authorized_keys file.
type grant struct {
	File   string   `json:"file"`
	User   string   `json:"user"`
	Source string   `json:"source,omitempty"` // such as github:NAME; empty for keys in the configuration itself
	Keys   []string `json:"keys"`
}

// collectGrants returns the grants of stages. It fetches nothing, so the grants for a source such as github:NAME are
// copied from before.
func collectGrants(stages map[string][]schema.Stage, before []grant) []grant {
	var all []grant
	homes := map[string]string{} // the step that creates a user determines the home directory
	for _, step := range slices.Backward(stagespec.AutomaticSteps(stages)) {
		for name, user := range step.Users {
			homes[name] = user.Homedir
		}
	}
	add := func(user string, entries []string) {
		keys := slices.DeleteFunc(stagespec.KeyLines(entries), stagespec.IsKeySource)
		if len(keys) > 0 {
			file := path.Join(stagespec.HomeDir(user, homes[user]), ".ssh/authorized_keys")
			all = append(all, grant{File: file, User: user, Keys: keys})
		}
	}
	sources := map[string][]string{}
	for _, stage := range slices.Sorted(maps.Keys(stages)) {
		for _, step := range stages[stage] {
			for _, name := range slices.Sorted(maps.Keys(step.Users)) {
				add(name, step.Users[name].SSHAuthorizedKeys)
			}
			for _, name := range slices.Sorted(maps.Keys(step.SSHKeys)) {
				add(name, step.SSHKeys[name])
			}
			for name, named := range keySources(step) {
				sources[name] = append(sources[name], named...)
			}
		}
	}
	for _, g := range before {
		if slices.Contains(sources[g.User], g.Source) {
			all = append(all, g)
		}
	}
	return all
}

// authorizeKeys adds SSH keys to authorized_keys. It rejects symlinks to files that the user does not own, because yip
// would chown their targets: a link from ~/.ssh to /etc would make the user own /etc. Sources such as github:NAME are
// left to [fetchKeysAction].
func authorizeKeys(l logger.Interface, step schema.Stage, files vfs.FS, c plugins.Console) error {
	passwd, err := readAccountDB(files, passwdFile)
	errs := []error{err}
	step.SSHKeys = maps.Clone(step.SSHKeys)
	for name, entries := range step.SSHKeys {
		step.SSHKeys[name] = slices.DeleteFunc(stagespec.KeyLines(entries), stagespec.IsKeySource)
		row := passwd.lookup(name)
		if len(row) < 6 {
			continue // yip reports the missing user
		}
		for _, file := range []string{".ssh", ".ssh/authorized_keys"} {
			file = path.Join("/", row[5], file)
			info, err := files.Lstat(file)
			if uid, _ := fileOwner(files, file); err == nil && info.Mode()&fs.ModeSymlink != 0 && strconv.Itoa(uid) != row[2] {
				errs = append(errs, fmt.Errorf("%s is a symlink to a file that %s does not own", file, name))
				delete(step.SSHKeys, name)
			}
		}
	}
	return errors.Join(append(errs, flattenErrors(plugins.SSH(l, step, files, c)))...)
}

// revokeStaleKeys removes the keys that an earlier configuration added and the current one lacks.
func revokeStaleKeys(files vfs.FS, stages map[string][]schema.Stage) error {
	return updateGrants(files, func(before []grant) []grant { return collectGrants(stages, before) })
}

// recordKeys records the keys of stages without revoking any, because the keys that replace them may take effect only
// after a reboot.
func recordKeys(files vfs.FS, stages map[string][]schema.Stage) error {
	return updateGrants(files, func(grants []grant) []grant {
		for _, g := range collectGrants(stages, nil) {
			if !slices.ContainsFunc(grants, func(known grant) bool { return reflect.DeepEqual(known, g) }) {
				grants = append(grants, g)
			}
		}
		return grants
	})
}

// recordFetched records the keys of a source, and removes those that it no longer returns.
func recordFetched(files vfs.FS, fetched grant) error {
	return updateGrants(files, func(grants []grant) []grant {
		i := slices.IndexFunc(grants, func(g grant) bool { return g.User == fetched.User && g.Source == fetched.Source })
		if i < 0 {
			return append(grants, fetched)
		}
		grants[i] = fetched
		return grants
	})
}

// updateGrants replaces the recorded grants with the result of update, and removes the keys that are no longer granted.
func updateGrants(files vfs.FS, update func([]grant) []grant) error {
	text, err := files.ReadFile(grantsFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read the list of managed SSH keys: %w", err)
	}
	var recorded []grant
	if json.Unmarshal(text, &recorded) != nil { // missing or corrupt
		recorded = nil
	}
	wanted, keep := update(slices.Clone(recorded)), map[string][]string{}
	for _, g := range wanted {
		keep[g.File] = append(keep[g.File], g.Keys...)
	}
	for _, g := range recorded {
		kept := func(key string) bool { return slices.Contains(keep[g.File], key) }
		revoked := slices.DeleteFunc(slices.Clone(g.Keys), kept)
		// If a step has overwritten the file, restoring its original must not authorize the keys again.
		err := errors.Join(removeLines(files, g.File, revoked), removeLines(files, originalCopy(g.File), revoked))
		if err != nil {
			return fmt.Errorf("revoke SSH keys: %w", err) // retried on the next boot
		}
	}
	now, err := json.Marshal(wanted)
	if err != nil || string(now) == string(text) || len(wanted)+len(recorded) == 0 {
		return err
	}
	if err = vfs.MkdirAll(files, path.Dir(grantsFile), 0o700); err == nil {
		err = replaceFile(files, grantsFile, now, 0o600, nil)
	}
	if err != nil {
		return fmt.Errorf("save the list of managed SSH keys: %w", err)
	}
	return nil
}

// replaceFile replaces a file atomically, so that its content and owner stay consistent across a power cut.
func replaceFile(files vfs.FS, name string, data []byte, mode fs.FileMode, owner *syscall.Stat_t) error {
	real, err := files.RawPath(name)
	if err != nil {
		return err
	}
	return durable.Write(real, mode, func(w io.Writer) error {
		if _, err := w.Write(data); err != nil {
			return err
		}
		if f, ok := w.(*os.File); ok && owner != nil {
			return f.Chown(int(owner.Uid), int(owner.Gid))
		}
		return nil
	})
}

// removeLines removes lines from a file. It ignores anything but a regular file, or a user could block every revocation
// with a directory or a FIFO in place of authorized_keys.
func removeLines(files vfs.FS, file string, revoked []string) error {
	info, err := files.Stat(file)
	switch {
	case len(revoked) == 0, isAbsent(err), errors.Is(err, syscall.ELOOP):
		return nil
	case err != nil:
		return err
	case !info.Mode().IsRegular():
		return nil
	}
	text, err := files.ReadFile(file)
	if err != nil {
		return err
	}
	lines := strings.SplitAfter(string(text), "\n")
	left := slices.DeleteFunc(slices.Clone(lines), func(line string) bool {
		return slices.Contains(revoked, strings.TrimSpace(line))
	})
	if len(left) == len(lines) {
		return nil
	}
	owner, _ := info.Sys().(*syscall.Stat_t)
	return replaceFile(files, file, []byte(strings.Join(left, "")), info.Mode().Perm(), owner)
}
