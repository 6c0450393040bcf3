package steps

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/mudler/yip/pkg/logger"
	"github.com/mudler/yip/pkg/plugins"
	"github.com/mudler/yip/pkg/schema"
	"github.com/twpayne/go-vfs/v5"

	"github.com/muster-edge/muster/config/stagespec"
)

// The configuration's SSH keys are in memory, in files that only root can change. So a boot starts without any, and the
// keys in a user's own authorized_keys are never touched.

const (
	// keysDir has a file in the format of authorized_keys for each user. sshd reads it with that user's privileges.
	keysDir = "/run/muster-keys"
	// keyCacheDir has the last keys from each source, such as github:NAME, for a boot without an uplink.
	keyCacheDir = "/usr/local/.muster/ssh-keys"

	sshdConfig = "/etc/ssh/sshd_config"
	// sshdKeysFile makes sshd read the configuration's keys. It sorts first, because sshd uses the first value.
	sshdKeysFile = sshdConfig + ".d/00-muster-keys.conf"
)

// sourceID names the cache of a source, and ends the comment of its keys. The source itself may contain a password.
func sourceID(source string) string { return "source-" + stagespec.Digest(source)[:16] }

// comesFrom reports whether a line in [keysDir] is there because of an entry of the configuration: a key or a source.
func comesFrom(line, entry string) bool {
	return line == entry || strings.HasSuffix(line, sourceID(entry))
}

func readKeys(files vfs.FS, name string) []string {
	text, _ := files.ReadFile(name) // a missing file has no keys
	return stagespec.KeyLines([]string{string(text)})
}

// updateKeys removes the keys of a user for which drop returns true, and then adds some.
func updateKeys(files vfs.FS, user string, drop func(line string) bool, add ...string) error {
	if !stagespec.UserNamePattern.MatchString(user) {
		return fmt.Errorf("authorize SSH keys: invalid user name %q", user)
	}
	lock, err := lockFile(files, stepsLock)
	if err != nil {
		return err
	}
	defer lock.Close()
	name := path.Join(keysDir, user)
	lines := append(slices.DeleteFunc(readKeys(files, name), drop), add...)
	slices.Sort(lines)
	return replaceFile(files, name, strings.Join(append(slices.Compact(lines), ""), "\n"), 0o644)
}

// addKeys authorizes the keys among entries, and the cached keys of the sources among them.
func addKeys(files vfs.FS, user string, entries []string) error {
	var keys []string
	for _, entry := range stagespec.KeyLines(entries) {
		if stagespec.IsKeySource(entry) {
			keys = append(keys, readKeys(files, path.Join(keyCacheDir, sourceID(entry)))...)
		} else {
			keys = append(keys, entry)
		}
	}
	if len(keys) == 0 {
		return nil
	}
	return updateKeys(files, user, func(string) bool { return false }, keys...)
}

// authorizeKeys authorizes the SSH keys of a step, without fetching any.
func authorizeKeys(_ logger.Interface, step schema.Stage, files vfs.FS, _ plugins.Console) error {
	var errs []error
	for user, entries := range step.SSHKeys {
		passwd, err := readAccountDB(files, passwdFile)
		if err == nil && passwd.lookup(user) == nil {
			err = fmt.Errorf("authorize SSH keys: user %s not found", user)
		}
		if err == nil {
			err = addKeys(files, user, entries)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// revokeStaleKeys removes the keys, and the caches of the sources, that are not in the configuration.
func (m *machine) revokeStaleKeys() (err error) {
	if m.partial {
		return nil
	}
	_, entries := stagespec.CollectUsers(m.steps)
	isStale := func(line string, entries []string) bool {
		return !slices.ContainsFunc(stagespec.KeyLines(entries), func(entry string) bool { return comesFrom(line, entry) })
	}
	users, _ := filepath.Glob(m.path(keysDir) + "/[^.]*") // the pattern is valid
	for _, file := range users {
		user := path.Base(file)
		err = errors.Join(err, updateKeys(m.files, user, func(line string) bool { return isStale(line, entries[user]) }))
	}
	caches, _ := filepath.Glob(m.path(keyCacheDir) + "/[^.]*")
	for _, file := range caches {
		if isStale(file, slices.Concat(slices.Collect(maps.Values(entries))...)) {
			err = errors.Join(err, os.Remove(file))
		}
	}
	return err
}

var (
	// keyFilesPattern matches the setting AuthorizedKeysFile and its value, or a Match line, after which settings are
	// no longer global.
	keyFilesPattern = regexp.MustCompile(`(?im)^\s*(?:AuthorizedKeysFile[ \t=]+(.+)|Match\s)`)
	includePattern  = regexp.MustCompile(`(?im)^\s*Include\s.*sshd_config\.d/\*`)
)

// readsKeys reports whether an sshd_config names [keysDir], or includes [sshdKeysFile] early enough.
func readsKeys(text string) bool {
	return strings.Contains(text, keysDir) || includePattern.MatchString(keyFilesPattern.Split(text, 2)[0])
}

// configureSSHD adds [keysDir] to the files in which sshd looks for keys. It runs after every stage, so that neither an
// image nor a step locks the users out with an sshd_config of its own.
func (r Runner) configureSSHD(ctx context.Context) error {
	files := r.files()
	if _, err := files.Stat(keysDir); err != nil {
		return nil //nolint:nilerr // a package installation without configured keys
	}
	dropIns, _ := files.Glob(sshdConfig + ".d/*.conf") // the pattern is valid
	var own string
	for _, name := range append(dropIns, sshdConfig) {
		text, _ := files.ReadFile(name) // sshd reports an unreadable file
		if match := keyFilesPattern.FindSubmatch(text); match != nil && name != sshdKeysFile {
			own = cmp.Or(own, string(match[1]))
		}
	}
	name := sshdKeysFile
	text := "AuthorizedKeysFile " + keysDir + "/%u " + cmp.Or(own, ".ssh/authorized_keys .ssh/authorized_keys2") + "\n"
	if main, err := files.ReadFile(sshdConfig); err == nil && !readsKeys(string(main)) {
		name = sshdConfig
		text += string(main)
	}
	if current, _ := files.ReadFile(name); string(current) == text {
		return nil
	}
	if err := replaceFile(files, name, text, 0o600); err != nil {
		return fmt.Errorf("configure sshd: %w", err)
	}
	_, err := r.shell().Run(ctx, stagespec.ReloadSSHD)
	return err
}
