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

// Trial is the machine that comes of stages, as far as one can tell without the machine.
type Trial struct {
	People   []Person // who can log in, by name
	Networks []string // files that say how the machine gets its addresses
	Failed   []string // what a step could not do, and why
}

// Person is somebody who can log in.
type Person struct {
	Name          string
	Key, Password bool   // by which SSH lets the person in
	Console       bool   // a password counts at the console
	Administrator bool   // is root by sudo, as the members of the groups admin and sudo are in our image
	Shell         string // of the configuration's own choice; the image has to have it
}

// tried are the actions whose effect lies in files alone. Effort counts what the others have to do.
var tried = []executor.Plugin{folders, written, accounts, authorized}

// Try runs the stages as a machine does, in a folder that is removed afterwards. The configuration may be a stranger's, and
// this system somebody's laptop: no command runs, nothing is fetched, and nothing outside of the folder is read or
// written. Steps with conditions run as if these held.
func (s Stages) Try() (Trial, error) {
	stages, err := s.Steps()
	if err != nil || size(stages) > maxTried {
		return Trial{}, cmp.Or(err, errTooMuch)
	}
	files, err := newScratch()
	if err != nil {
		return Trial{}, fmt.Errorf("try the stages: %w", err)
	}
	defer files.remove()
	files.writable = placesOf(stages)
	s.Lacks = true // nobody had keys here before, so none are taken back
	var t Trial
	for _, kind := range Kinds {
		for _, stage := range kind.Names {
			if kind.When == "" {
				continue
			}
			if err := (Runner{FS: files, trial: &t}).RunStage(context.Background(), stage, s); err != nil {
				return t, err
			}
		}
	}
	if err = errors.Join(t.services(files), t.logins(files)); err != nil {
		return t, fmt.Errorf("try the stages: %w", err)
	}
	return t, nil
}

// maxTried bounds the files, folders and people of a trial, so that nobody waits for it.
const maxTried = 300

var errTooMuch = fmt.Errorf("not tried: more than %d files and people", maxTried)

// size estimates the work of a trial, in files. yip rewrites authorized_keys for each key, and takes quadratic time in
// the depth of a path.
func size(stages map[string][]schema.Stage) (n int) {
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

// readers are who reads the files of a folder. systemd's services are users of their own.
var readers = []struct {
	folder, user string
	network      string // the end of those that say how the machine's cards get their addresses
}{
	{"/etc/systemd/network", "systemd-network", ".network"},
	{"/etc/NetworkManager/system-connections", "root", ".nmconnection"},
	{"/etc/netplan", "root", ".yaml"},
	{"/etc/systemd/resolved.conf.d", "systemd-resolve", ""},
	{"/etc/systemd/timesyncd.conf.d", "systemd-timesync", ""},
}

// forShow prepares steps for a trial. It marks the keys that a machine would fetch, and removes templates, which yip
// would fill without limits. Texts that nothing here reads are left out, too: secrets are among them.
func forShow(steps []schema.Stage) []schema.Stage {
	keys := func(entries []string) []string {
		lines := keyLines(entries)
		for i := range lines {
			if isKeySource(lines[i]) {
				lines[i] = toFetch + lines[i]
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
				user.PasswordHash = "$6$x" // to make a real one takes time
			}
			step.Users[name] = user
		}
		for j := range step.Files {
			f := &step.Files[j]
			text, err := decode(*f)
			if err != nil {
				f.Content = "?" // yip says why, or takes a text of an encoding that it does not know as it is
				continue
			}
			if f.Content, f.Encoding = "", ""; path.Base(f.Path) == "authorized_keys" || slices.Contains(lists, f.Path) {
				f.Content = strings.ReplaceAll(text, "{{", "")
			}
		}
	}
	return steps
}

// toFetch stands before a key that only a machine gets.
const toFetch = "# to be fetched: "

// lists are those that logins reads.
var lists = []string{peopleFile, groupsFile, secretsFile, loginsFile}

// actions are those that are tried, for the steps of one stage. They never fail: what went wrong is written down.
func (t *Trial) actions(stage string) []executor.Plugin {
	all := slices.Clone(tried)
	for i, action := range tried {
		all[i] = func(l logger.Interface, step schema.Stage, files vfs.FS, c plugins.Console) error {
			for _, reason := range reasons(action(l, step, files, c)) {
				t.Failed = append(t.Failed, strings.TrimSuffix("stage "+stage+", "+step.Name, ", ")+": "+reason)
			}
			return nil
		}
	}
	return all
}

// reasons are the single errors of one that yip and errors.Join have put together.
func reasons(err error) (all []string) {
	switch e := err.(type) {
	case nil:
	case interface{ Unwrap() []error }:
		for _, one := range e.Unwrap() {
			all = append(all, reasons(one)...)
		}
	case interface{ WrappedErrors() []error }: // yip's
		for _, one := range e.WrappedErrors() {
			all = append(all, reasons(one)...)
		}
	default:
		if errors.Is(err, syscall.EROFS) {
			return nil // Harm names the place
		}
		if of, is := err.(*fs.PathError); is { // of a system call, and a path below the folder
			return []string{path.Join("/", of.Path) + ": " + of.Err.Error()}
		}
		return []string{err.Error()}
	}
	return all
}

// services finds the files that say how the machine gets its addresses, and those that nobody can read. systemd passes
// over them, and the machine asks DHCP (systemd#13516).
func (t *Trial) services(files vfs.FS) error {
	people, err := rowsOf(files, peopleFile)
	for _, r := range readers {
		entries, _ := files.ReadDir(r.folder) // most are not there
		for _, e := range entries {
			file, reader := path.Join(r.folder, e.Name()), people.of(r.user)
			switch {
			case path.Ext(file) == ".link": // udev's, which is root
			case reader != nil && !mayRead(files, reader, file):
				t.Failed = append(t.Failed, fmt.Sprintf("%s has no effect, for %s may not read it: permissions: 0644 lets it",
					file, r.user))
			case r.network != "" && path.Ext(file) == r.network:
				t.Networks = append(t.Networks, file)
			}
		}
	}
	return err
}

// mayRead tells whether the person of a line of peopleFile gets to a file.
func mayRead(files vfs.FS, row []string, file string) bool {
	for at, read := file, fs.FileMode(0o4); at != "/"; at, read = path.Dir(at), 0o1 {
		info, err := files.Stat(at)
		if err != nil {
			return false
		}
		uid, gid := ownerOf(files, at)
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

// logins finds out whom a machine with these files lets in.
func (t *Trial) logins(files vfs.FS) error {
	people, err := rowsOf(files, peopleFile)
	groups, err2 := rowsOf(files, groupsFile)
	secrets, err3 := rowsOf(files, secretsFile)
	rules, err4 := files.ReadFile(loginsFile)
	if err = errors.Join(err, err2, err3, err4); err != nil {
		return err
	}
	var byPassword []string
	if m := matchUser.FindSubmatch(rules); m != nil {
		byPassword = strings.Split(string(m[1]), ",")
	}
	in := func(group string, row []string) bool {
		members := groups.of(group)
		return members != nil && (row[3] == members[2] || slices.Contains(strings.Split(members[3], ","), row[0]))
	}
	for _, row := range people {
		if len(row) != 7 || slices.Contains([]string{"nologin", "false"}, path.Base(row[6])) {
			continue
		}
		p := Person{Name: row[0], Shell: row[6]}
		if secret := secrets.of(p.Name); secret != nil {
			p.Console = strings.HasPrefix(secret[1], "$")
		}
		// sudo asks the members of the group sudo for a password.
		p.Administrator = row[2] == "0" || in("admin", row) || p.Console && in("sudo", row)
		p.Password = p.Console && slices.Contains(byPassword, p.Name)
		p.Key, err = hasKey(files, row)
		if err != nil {
			t.Failed = append(t.Failed, fmt.Sprintf("SSH takes no key of %s: %v", p.Name, err))
		}
		if p.Console || p.Key {
			t.People = append(t.People, p)
		}
	}
	slices.SortFunc(t.People, func(a, b Person) int { return strings.Compare(a.Name, b.Name) })
	return nil
}

// matchUser finds those whom loginsFile lets in by password.
var matchUser = regexp.MustCompile(`(?m)^Match User (.*)$`)

// hasKey tells whether sshd finds a key for a line of peopleFile. sshd reads it as that person, and believes no file that
// others may write to (StrictModes).
func hasKey(files vfs.FS, row []string) (bool, error) {
	home := path.Join("/", row[5])
	file := path.Join(home, ".ssh/authorized_keys")
	text, err := files.ReadFile(file)
	if err != nil {
		return false, nil // there is none
	}
	good := false
	for line := range strings.Lines(string(text)) {
		good = good || notAKey(strings.TrimPrefix(line, toFetch)) == ""
	}
	if !good {
		return false, nil // of which validation has warned
	}
	for at := file; at != "/" && strings.HasPrefix(at, home); at = path.Dir(at) {
		info, err := files.Stat(at)
		if err != nil {
			return false, err
		}
		if uid, _ := ownerOf(files, at); info.Mode()&0o022 != 0 || uid != 0 && strconv.Itoa(uid) != row[2] {
			return false, fmt.Errorf("others may write to %s", at)
		}
	}
	if !mayRead(files, row, file) {
		return false, fmt.Errorf("%s may not read %s", row[0], file)
	}
	return true, nil
}

// Effort counts what stages have a machine do and a trial does not.
func (s Stages) Effort() (all []string) {
	stages, err := s.Steps()
	if err != nil {
		return nil // Check has refused it
	}
	counts := make([]int, len(untried))
	for _, steps := range stages {
		for _, step := range steps {
			for i, u := range untried {
				counts[i] += u.count(step)
			}
		}
	}
	for i, n := range counts {
		if n == 1 {
			all = append(all, "1 "+untried[i].one)
		} else if n > 1 {
			all = append(all, fmt.Sprintf("%d %s", n, untried[i].many))
		}
	}
	return all
}

var untried = []struct {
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
	{"change by ensure_entities", "changes by ensure_entities", func(s schema.Stage) int { return len(s.EnsureEntities) + len(s.DeleteEntities) }},
	{"partition", "partitions", func(s schema.Stage) int { return len(s.Layout.Parts) }},
}
