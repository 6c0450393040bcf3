package steps

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/mudler/yip/pkg/executor"
	"github.com/mudler/yip/pkg/logger"
	"github.com/mudler/yip/pkg/plugins"
	"github.com/mudler/yip/pkg/schema"
	"github.com/twpayne/go-vfs/v5"
)

// DryRunResult describes the machine that the stages would produce, as far as a dry run can determine.
type DryRunResult struct {
	Users        []User   // users who can log in, sorted by name
	NetworkFiles []string // network configuration files
	Failures     []string // errors of steps
}

// User is an account that can log in.
type User struct {
	Name                string
	SSHKey, SSHPassword bool   // accepted SSH authentication methods
	ConsolePassword     bool   // can log in at the console with a password
	Admin               bool   // can become root; Muster's image gives sudo to the groups admin and sudo
	Shell               string // login shell, which the image must provide
}

// dryRunActions are the actions that only affect files. [Stages.SkippedByDryRun] reports the others.
var dryRunActions = []executor.Plugin{ensureDirs, writeFiles, ensureUsers, authorizeKeys}

// DryRun runs the stages in a temporary directory. It is safe for an untrusted configuration on a user's laptop: it
// runs no command, fetches nothing, and accesses nothing outside that directory. Step conditions are assumed to hold.
func (s Stages) DryRun() (DryRunResult, error) {
	stages, err := s.Steps()
	if err != nil || dryRunSize(stages) > maxDryRunSize {
		return DryRunResult{}, cmp.Or(err, errTooLarge)
	}
	files, err := newScratchFS()
	if err != nil {
		return DryRunResult{}, fmt.Errorf("dry-run stages: %w", err)
	}
	defer files.remove()
	files.writable = findWritableDirs(stages)
	s.Incomplete = true // there are no earlier keys to revoke
	var res DryRunResult
	for _, kind := range Kinds {
		for _, stage := range kind.Names {
			if kind.When == "" {
				continue
			}
			if err := (Runner{FS: files, dryRun: &res}).RunStage(context.Background(), stage, s); err != nil {
				return res, err
			}
		}
	}
	if err = errors.Join(res.inspectServiceFiles(files), res.inspectLogins(files)); err != nil {
		return res, fmt.Errorf("dry-run stages: %w", err)
	}
	return res, nil
}

// maxDryRunSize limits the files, directories and users of a dry run, to keep it fast.
const maxDryRunSize = 300

var errTooLarge = fmt.Errorf("not checked: more than %d files and users", maxDryRunSize)

// dryRunSize estimates the cost of a dry run, in files. yip rewrites authorized_keys for each key, and takes quadratic
// time in the depth of a path.
func dryRunSize(stages map[string][]schema.Stage) (n int) {
	const keysPerFile, pathBytesPerFile = 10, 128
	keys := 0
	for _, steps := range stages {
		for _, step := range steps {
			for _, file := range step.Files {
				n += 1 + len(file.Path)/pathBytesPerFile
			}
			for _, directory := range step.Directories {
				n += 1 + len(directory.Path)/pathBytesPerFile
			}
			for _, user := range step.Users {
				n += 1 + len(user.Homedir)/pathBytesPerFile
				keys += len(keyLines(user.SSHAuthorizedKeys))
			}
			for _, entries := range step.SSHKeys {
				n++
				keys += len(keyLines(entries))
			}
		}
	}
	return n + keys/keysPerFile
}

// serviceConfigDirs lists configuration directories and the user that reads each. systemd's services run as dedicated
// users.
var serviceConfigDirs = []struct {
	dir, user  string
	networkExt string // extension of network configuration files
}{
	{"/etc/systemd/network", "systemd-network", ".network"},
	{"/etc/NetworkManager/system-connections", "root", ".nmconnection"},
	{"/etc/netplan", "root", ".yaml"},
	{"/etc/systemd/resolved.conf.d", "systemd-resolve", ""},
}

// prepareDryRun prepares steps for a dry run. It marks the keys that a machine would fetch, and removes templates,
// which yip would render without limits. It also drops content that the dry run does not inspect, which may be secret.
func prepareDryRun(steps []schema.Stage) []schema.Stage {
	keys := func(entries []string) []string {
		lines := keyLines(entries)
		for i := range lines {
			if isKeySource(lines[i]) {
				lines[i] = unfetchedKeyPrefix + lines[i]
			}
		}
		return lines
	}
	steps = slices.Clone(steps)
	for i := range steps {
		step := &steps[i]
		step.If, step.Commands = "", nil
		step.Users, step.Files = maps.Clone(step.Users), slices.Clone(step.Files)
		step.SSHKeys = maps.Clone(step.SSHKeys)
		for name := range step.SSHKeys {
			step.SSHKeys[name] = keys(step.SSHKeys[name])
		}
		for name, user := range step.Users {
			user.SSHAuthorizedKeys = keys(user.SSHAuthorizedKeys)
			if user.PasswordHash != "" && !strings.Contains("!*", user.PasswordHash[:1]) {
				user.PasswordHash = "$6$x" // real hashing is slow
			}
			step.Users[name] = user
		}
		for j := range step.Files {
			f := &step.Files[j]
			text, err := decodeContent(*f)
			if err != nil {
				f.Content = "?" // yip reports the error, or copies content in an unknown encoding as is
				continue
			}
			if f.Content, f.Encoding = "", ""; path.Base(f.Path) == "authorized_keys" || slices.Contains(loginFiles, f.Path) {
				f.Content = strings.ReplaceAll(text, "{{", "")
			}
		}
	}
	return steps
}

// unfetchedKeyPrefix marks a key source that only a real machine fetches.
const unfetchedKeyPrefix = "# to be fetched: "

// loginFiles are the files that inspectLogins reads.
var loginFiles = []string{passwdFile, groupFile, shadowFile, sshdLoginsFile}

// actions returns the dry-run actions for one stage. They record errors in res.Failures instead of returning them.
func (res *DryRunResult) actions(stage string) []executor.Plugin {
	all := slices.Clone(dryRunActions)
	for i, action := range dryRunActions {
		all[i] = func(l logger.Interface, step schema.Stage, files vfs.FS, c plugins.Console) error {
			for _, reason := range errorMessages(action(l, step, files, c)) {
				res.Failures = append(res.Failures, strings.TrimSuffix("stage "+stage+", "+step.Name, ", ")+": "+reason)
			}
			return nil
		}
	}
	return all
}

// errorMessages flattens an error that yip or errors.Join has combined into its individual messages.
func errorMessages(err error) (all []string) {
	switch e := err.(type) { //nolint:errorlint // walks the tree of errors itself
	case nil:
	case interface{ Unwrap() []error }:
		for _, one := range e.Unwrap() {
			all = append(all, errorMessages(one)...)
		}
	case interface{ WrappedErrors() []error }: // yip's multi-error
		for _, one := range e.WrappedErrors() {
			all = append(all, errorMessages(one)...)
		}
	default:
		if errors.Is(err, syscall.EROFS) {
			return nil // Lint reports it with its position
		}
		//nolint:errorlint // a wrapped one keeps the text of its wrapper
		if of, is := err.(*fs.PathError); is { // from a system call; the path is relative to the scratch directory
			return []string{path.Join("/", of.Path) + ": " + of.Err.Error()}
		}
		return []string{err.Error()}
	}
	return all
}

// inspectServiceFiles records the network configuration files, and reports files that their service cannot read.
// systemd ignores those, and the machine falls back to DHCP (systemd#13516).
func (res *DryRunResult) inspectServiceFiles(files vfs.FS) error {
	passwd, err := readAccountDB(files, passwdFile)
	for _, r := range serviceConfigDirs {
		entries, _ := files.ReadDir(r.dir) // most do not exist
		for _, e := range entries {
			file, reader := path.Join(r.dir, e.Name()), passwd.lookup(r.user)
			switch {
			case path.Ext(file) == ".link": // read by udev, which runs as root
			case reader != nil && !canRead(files, reader, file):
				res.Failures = append(res.Failures, fmt.Sprintf("%s has no effect because %s cannot read it; set "+
					"permissions: 0644",
					file, r.user))
			case r.networkExt != "" && path.Ext(file) == r.networkExt:
				res.NetworkFiles = append(res.NetworkFiles, file)
			}
		}
	}
	return err
}

// canRead reports whether the user of a passwd entry can read a file.
func canRead(files vfs.FS, row []string, file string) bool {
	for at, read := file, fs.FileMode(0o4); at != "/"; at, read = path.Dir(at), 0o1 {
		info, err := files.Stat(at)
		if err != nil {
			return false
		}
		uid, gid := fileOwner(files, at)
		if strconv.Itoa(uid) == row[2] {
			read <<= 6
		} else if strconv.Itoa(gid) == row[3] {
			read <<= 3
		}
		if info.Mode()&read == 0 && row[2] != "0" {
			return false
		}
	}
	return true
}

// inspectLogins determines which users can log in.
func (res *DryRunResult) inspectLogins(files vfs.FS) error {
	passwd, err := readAccountDB(files, passwdFile)
	groups, err2 := readAccountDB(files, groupFile)
	shadow, err3 := readAccountDB(files, shadowFile)
	rules, err4 := files.ReadFile(sshdLoginsFile)
	if err = errors.Join(err, err2, err3, err4); err != nil {
		return err
	}
	var byPassword []string
	if m := matchUser.FindSubmatch(rules); m != nil {
		byPassword = strings.Split(string(m[1]), ",")
	}
	in := func(group string, row []string) bool {
		members := groups.lookup(group)
		return members != nil && (row[3] == members[2] || slices.Contains(strings.Split(members[3], ","), row[0]))
	}
	for _, row := range passwd {
		if len(row) != 7 || slices.Contains([]string{"nologin", "false"}, path.Base(row[6])) {
			continue
		}
		p := User{Name: row[0], Shell: row[6]}
		if entry := shadow.lookup(p.Name); entry != nil {
			p.ConsolePassword = strings.HasPrefix(entry[1], "$")
		}
		// Members of the group sudo need a password to use sudo.
		canSudo := p.ConsolePassword && in("sudo", row)
		p.Admin = row[2] == "0" || in("admin", row) || canSudo
		p.SSHPassword = p.ConsolePassword && slices.Contains(byPassword, p.Name)
		p.SSHKey, err = hasUsableKey(files, row)
		if err != nil {
			res.Failures = append(res.Failures, fmt.Sprintf("sshd will ignore the keys of %s: %v", p.Name, err))
		}
		if p.ConsolePassword || p.SSHKey {
			res.Users = append(res.Users, p)
		}
	}
	slices.SortFunc(res.Users, func(a, b User) int { return strings.Compare(a.Name, b.Name) })
	return nil
}

// matchUser extracts the users for whom sshdLoginsFile allows password authentication.
var matchUser = regexp.MustCompile(`(?m)^Match User (.*)$`)

// hasUsableKey reports whether sshd would accept a key for a passwd entry. sshd reads authorized_keys as that user, and
// ignores it if others can write to it (StrictModes).
func hasUsableKey(files vfs.FS, row []string) (bool, error) {
	home := path.Join("/", row[5])
	file := path.Join(home, ".ssh/authorized_keys")
	text, err := files.ReadFile(file)
	if err != nil {
		return false, nil // no authorized_keys file
	}
	good := false
	for line := range strings.Lines(string(text)) {
		good = good || checkAuthorizedKeys(strings.TrimPrefix(line, unfetchedKeyPrefix)) == ""
	}
	if !good {
		return false, nil // validation has already warned
	}
	for at := file; at != "/" && strings.HasPrefix(at, home); at = path.Dir(at) {
		info, err := files.Stat(at)
		if err != nil {
			return false, err
		}
		uid, _ := fileOwner(files, at)
		if foreignOwner := uid != 0 && strconv.Itoa(uid) != row[2]; foreignOwner || info.Mode()&0o022 != 0 {
			return false, fmt.Errorf("%s is writable by other users", at)
		}
	}
	if !canRead(files, row, file) {
		return false, fmt.Errorf("%s cannot read %s", row[0], file)
	}
	return true, nil
}

// SkippedByDryRun summarizes the actions that a dry run skips, such as "2 commands".
func (s Stages) SkippedByDryRun() (all []string) {
	stages, err := s.Steps()
	if err != nil {
		return nil // Check reports the error
	}
	counts := make([]int, len(skippedActions))
	for _, steps := range stages {
		for _, step := range steps {
			for i, u := range skippedActions {
				counts[i] += u.count(step)
			}
		}
	}
	for i, n := range counts {
		if n == 1 {
			all = append(all, "1 "+skippedActions[i].one)
		} else if n > 1 {
			all = append(all, fmt.Sprintf("%d %s", n, skippedActions[i].many))
		}
	}
	return all
}

var skippedActions = []struct {
	one, many string
	count     func(schema.Stage) int
}{
	{"command", "commands", func(s schema.Stage) int { return len(s.Commands) }},
	{"download", "downloads", func(s schema.Stage) int {
		return len(s.Downloads) + len(s.UnpackImages) + min(len(s.Git.URL), 1)
	}},
	{"unit", "units", func(s schema.Stage) int {
		u := s.Systemctl
		return len(u.Enable) + len(u.Disable) + len(u.Start) + len(u.Mask) + len(u.Overrides)
	}},
	{"kernel setting", "kernel settings", func(s schema.Stage) int { return len(s.Sysctl) + len(s.Modules) }},
	{"ensure_entities change", "ensure_entities changes", func(s schema.Stage) int {
		return len(s.EnsureEntities) + len(s.DeleteEntities)
	}},
	{"partition", "partitions", func(s schema.Stage) int { return len(s.Layout.Parts) }},
}
