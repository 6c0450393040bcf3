package steps

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/mudler/yip/pkg/logger"
	"github.com/mudler/yip/pkg/plugins"
	"github.com/mudler/yip/pkg/schema"
	"github.com/tredoe/osutil/user/crypt/sha512_crypt"
	"github.com/twpayne/go-vfs/v5"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/config/stagespec"
)

// yip looks up users in the running system, even when it operates on another root file system. It also takes a new
// user's UID from the owner of the home directory, so a step that first writes a file there would make that user root.
// This file therefore manages accounts itself, in the account files of the target file system.

const (
	passwdFile = "/etc/passwd" // name, x, UID, GID, comment, home, shell
	groupFile  = "/etc/group"  // name, x, GID, members
	shadowFile = "/etc/shadow" // name, password, day of last change, six ageing fields

	accountsLock = "/etc/.pwd.lock" // as in useradd (lckpwdf)

	homeRoot = "/home"
	minUID   = 1000 // of the first regular user (systemd's UIDS-GIDS)
)

// accountDB holds the lines of an account file, split into fields.
type accountDB [][]string

func readAccountDB(files vfs.FS, file string) (accountDB, error) {
	text, err := files.ReadFile(file)
	var all accountDB
	for line := range strings.Lines(string(text)) {
		all = append(all, strings.Split(strings.TrimSuffix(line, "\n"), ":"))
	}
	return all, err
}

func readAccountDBs(files vfs.FS) (passwd, groups, shadow accountDB, err error) {
	passwd, err = readAccountDB(files, passwdFile)
	groups, err2 := readAccountDB(files, groupFile)
	shadow, err3 := readAccountDB(files, shadowFile)
	return passwd, groups, shadow, errors.Join(err, err2, err3)
}

// without returns the entries other than that of name.
func (r accountDB) without(name string) accountDB {
	return slices.DeleteFunc(slices.Clone(r), func(row []string) bool { return row[0] == name })
}

// lookup returns the entry for name, or nil.
func (r accountDB) lookup(name string) []string {
	for _, row := range r {
		if row[0] == name && len(row) > 3 { // entries of all three files have at least four fields
			return row
		}
	}
	return nil
}

// id returns the UID or GID of name.
func (r accountDB) id(name string) (int, error) {
	row := r.lookup(name)
	if row == nil {
		return 0, fmt.Errorf("%s does not exist", name)
	}
	return strconv.Atoi(row[2])
}

// sortedByID returns passwd or group entries in the order of `pwck --sort`. The order in which users are created depends
// on the machine's history.
func (r accountDB) sortedByID() accountDB {
	return slices.SortedStableFunc(slices.Values(r), func(a, b []string) int {
		first, _ := r.id(a[0]) // malformed lines count as zero
		second, _ := r.id(b[0])
		return cmp.Compare(first, second)
	})
}

// write replaces an account file atomically, keeping its owner and mode. Other processes read it while stages run, and
// a file truncated by a full disk would lock everyone out.
func (r accountDB) write(files vfs.FS, file string) error {
	var text strings.Builder
	for _, row := range r {
		text.WriteString(strings.Join(row, ":") + "\n")
	}
	info, err := files.Stat(file)
	if err != nil {
		return err
	}
	uid, gid := fileOwner(files, file)
	next := file + "+" // the same temporary name as useradd
	if err = files.WriteFile(next, []byte(text.String()), 0o600); err == nil {
		err = files.Chown(next, uid, gid)
	}
	if err == nil {
		err = files.Chmod(next, info.Mode().Perm())
	}
	if err == nil {
		err = files.Rename(next, file)
	}
	return err
}

// lockFile creates and locks a file until the result is closed. Like useradd, it takes an fcntl(2) lock, which the
// flock(2) lock of gofrs/flock would not exclude.
func lockFile(files vfs.FS, name string) (*os.File, error) {
	name, err := files.RawPath(name)
	if err == nil {
		err = os.MkdirAll(path.Dir(name), 0o755)
	}
	if err != nil {
		return nil, err
	}
	f, err := os.OpenFile(name, os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	if err = unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLKW, &unix.Flock_t{Type: unix.F_WRLCK}); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// ensureUsers creates a step's users or updates their passwords, and authorizes their SSH keys.
func ensureUsers(l logger.Interface, step schema.Stage, files vfs.FS, c plugins.Console) error {
	var fixedUID, free []string // users with a known UID go first, so that it is not allocated to another
	for _, name := range slices.Sorted(maps.Keys(step.Users)) {
		user := step.Users[name]
		if uid, _ := fileOwner(files, stagespec.HomeDir(name, user.Homedir)); uid != 0 || user.UID != "" {
			fixedUID = append(fixedUID, name)
		} else {
			free = append(free, name)
		}
	}
	var errs []error
	for _, name := range slices.Concat(fixedUID, free) {
		user := step.Users[name]
		failed := func(err error) {
			if err != nil {
				errs = append(errs, fmt.Errorf("create user %s: %w", name, err))
			}
		}
		created, err := ensureUser(files, name, user)
		if err != nil {
			failed(err)
			continue
		}
		if created != nil && !user.NoCreateHome {
			failed(makeHome(files, created))
		}
		if len(user.SSHAuthorizedKeys) > 0 {
			keys := map[string][]string{name: user.SSHAuthorizedKeys}
			failed(authorizeKeys(l, schema.Stage{SSHKeys: keys}, files, c))
		}
	}
	return errors.Join(errs...)
}

// ensureUser adds or updates a user in the account files. It returns the passwd entry if the user is new.
func ensureUser(files vfs.FS, name string, user schema.User) (created []string, err error) {
	if !stagespec.UserNamePattern.MatchString(name) {
		return nil, errors.New("the name may contain only letters, digits, dots, hyphens and underscores")
	}
	lock, err := lockFile(files, accountsLock)
	if err != nil {
		return nil, err
	}
	defer lock.Close()
	passwd, groups, shadow, err := readAccountDBs(files)
	if err != nil {
		return nil, err
	}
	if passwd.lookup(name) == nil {
		if created, err = newPasswdEntry(files, name, user, passwd, &groups); err != nil {
			return nil, err
		}
	} else if user.PasswordHash == "" {
		return nil, nil
	}
	password, err := hashPassword(user)
	if err != nil {
		return nil, err
	}
	entry := shadow.lookup(name)
	if entry == nil {
		entry = append([]string{name}, make([]string, 8)...)
		shadow = append(shadow, entry)
	}
	// Day 0 would force a password change at the first login, and a machine without an RTC boots in 1970.
	entry[1], entry[2] = password, strconv.FormatInt(max(time.Now().Unix()/(24*60*60), 1), 10)
	if err = shadow.write(files, shadowFile); err != nil || created == nil {
		return nil, err
	}
	if err = groups.sortedByID().write(files, groupFile); err != nil {
		return nil, err
	}
	// Last, because this entry marks the user as created.
	return created, append(passwd, created).sortedByID().write(files, passwdFile)
}

// originalAccount is what [ensureUser] may change, as it was before any step defined the user.
type originalAccount struct {
	HasUser  bool     `json:"has_user,omitempty"`
	HasGroup bool     `json:"has_group,omitempty"` // with the user's name
	Shadow   []string `json:"shadow,omitempty"`
}

func readOriginalAccount(files vfs.FS, name string) (originalAccount, error) {
	passwd, groups, shadow, err := readAccountDBs(files)
	if err != nil {
		return originalAccount{}, fmt.Errorf("read the account of %s: %w", name, err)
	}
	return originalAccount{passwd.lookup(name) != nil, groups.lookup(name) != nil, shadow.lookup(name)}, nil
}

// restoreAccount undoes [ensureUser]. A user of the image gets its password back, and any other user is deleted. The
// home directory stays.
func restoreAccount(files vfs.FS, name string, original originalAccount) error {
	lock, err := lockFile(files, accountsLock)
	if err != nil {
		return err
	}
	defer lock.Close()
	passwd, groups, shadow, err := readAccountDBs(files)
	if err != nil {
		return err
	}
	if shadow = shadow.without(name); original.Shadow != nil {
		shadow = append(shadow, original.Shadow)
	}
	if original.HasUser {
		return shadow.write(files, shadowFile)
	}
	passwd = passwd.without(name)
	for _, row := range groups {
		if len(row) > 3 {
			members := strings.Split(row[3], ",")
			row[3] = strings.Join(slices.DeleteFunc(members, func(member string) bool { return member == name }), ",")
		}
	}
	if own := groups.lookup(name); own != nil && !original.HasGroup {
		isPrimary := slices.ContainsFunc(passwd, func(row []string) bool { return len(row) > 3 && row[3] == own[2] })
		if !isPrimary && own[3] == "" {
			groups = groups.without(name)
		}
	}
	return errors.Join(passwd.write(files, passwdFile), groups.write(files, groupFile), shadow.write(files, shadowFile))
}

// hashPassword returns the password field of the user's shadow entry.
func hashPassword(user schema.User) (string, error) {
	password := strings.TrimRight(user.PasswordHash, "\r\n") // YAML block scalars end with a newline
	switch {
	case user.LockPasswd || password == "":
		return "!", nil
	case stagespec.CryptHashPattern.MatchString(password) || strings.Trim(password, "!*") == "":
		return password, nil
	case password[0] == '!':
		return "!", nil
	}
	return sha512_crypt.New().Generate([]byte(password), nil)
}

// newPasswdEntry adds a user to its groups and returns its passwd entry.
//
// /etc is reset on every boot while home directories persist, so the user gets the UID that owns its home. A user
// without a home gets a UID that owns no other home, and so cannot inherit a removed user's files (kairos#2949).
func newPasswdEntry(files vfs.FS, name string, user schema.User, passwd accountDB, groups *accountDB) ([]string, error) {
	home := stagespec.HomeDir(name, user.Homedir)
	free := freeID(files, slices.Concat(passwd, *groups))
	// A home owned by root is unclaimed: the power failed during its creation, or an earlier step wrote a file there.
	uid, gid := fileOwner(files, home)
	var err error
	if uid = cmp.Or(uid, free); user.UID != "" {
		if uid, err = strconv.Atoi(user.UID); err != nil {
			return nil, errors.New("uid must be a number")
		}
	}
	group := cmp.Or(user.PrimaryGroup, name)
	if group == name && groups.lookup(name) == nil {
		gid = cmp.Or(gid, uid)
		if slices.ContainsFunc(*groups, func(row []string) bool { return len(row) > 2 && row[2] == strconv.Itoa(gid) }) {
			gid = free
		}
		*groups = append(*groups, []string{name, "x", strconv.Itoa(gid), ""})
	}
	if gid, err = groups.id(group); err != nil {
		return nil, fmt.Errorf("group %w", err)
	}
	for _, extra := range user.Groups {
		if row := groups.lookup(extra); row != nil {
			members := slices.Compact(slices.Sorted(strings.SplitSeq(row[3]+","+name, ",")))
			row[3] = strings.TrimPrefix(strings.Join(members, ","), ",")
		}
	}
	row := []string{name, "x", strconv.Itoa(uid), strconv.Itoa(gid), user.GECOS, home, loginShell(files, user)}
	if strings.ContainsAny(strings.Join(row, ""), ":\n") {
		return nil, errors.New("the home directory, shell or comment contains a colon or a newline")
	}
	return row, nil
}

// freeID returns the lowest ID for a regular user that is not in accounts, is not reserved and owns no home directory.
func freeID(files vfs.FS, accounts accountDB, reserved ...string) int {
	taken := slices.Clone(reserved)
	for _, row := range accounts {
		if len(row) > 2 {
			taken = append(taken, row[2])
		}
	}
	homes, _ := files.ReadDir(homeRoot) // a missing directory or damaged disk must not prevent logins
	for _, home := range homes {
		uid, gid := fileOwner(files, path.Join(homeRoot, home.Name()))
		taken = append(taken, strconv.Itoa(uid), strconv.Itoa(gid))
	}
	free := minUID
	for slices.Contains(taken, strconv.Itoa(free)) {
		free++
	}
	return free
}

// reserveUIDs adapts the image's accounts to the configured users who already own a home, before any service runs. An
// account with such a user's name gets that UID and home. Any other account with that UID gets a new one, or it would
// have the user's files, and sudo would mistake the user for it.
func (m *machine) reserveUIDs() error {
	users, _ := stagespec.CollectUsers(m.steps)
	uids := map[string]string{}
	for name, user := range users {
		if uid, _ := fileOwner(m.files, stagespec.HomeDir(name, user.Homedir)); uid >= minUID {
			uids[name] = strconv.Itoa(uid)
		}
	}
	passwd, err := readAccountDB(m.files, passwdFile)
	if err != nil || len(uids) == 0 {
		return err
	}
	reserved := slices.Collect(maps.Values(uids))
	for _, row := range passwd {
		switch name := row[0]; {
		case len(row) < 6, row[2] == "0":
		case uids[name] != "":
			row[2] = uids[name]
			row[5] = stagespec.HomeDir(name, users[name].Homedir)
		case slices.Contains(reserved, row[2]):
			row[2] = strconv.Itoa(freeID(m.files, passwd, reserved...))
		}
	}
	return passwd.write(m.files, passwdFile)
}

// reserveGIDs gives a new GID to each of the image's groups that has the GID of a configured user's own group. The user
// would otherwise get another one, and keep it after a rollback.
func (m *machine) reserveGIDs() error {
	users, _ := stagespec.CollectUsers(m.steps)
	passwd, groups, _, err := readAccountDBs(m.files)
	var reserved []string
	for name, user := range users {
		uid, gid := fileOwner(m.files, stagespec.HomeDir(name, user.Homedir))
		getsOwnGroup := user.PrimaryGroup == "" && passwd.lookup(name) == nil && groups.lookup(name) == nil
		if getsOwnGroup && gid == uid && gid >= minUID {
			reserved = append(reserved, strconv.Itoa(gid))
		}
	}
	if err != nil || len(reserved) == 0 {
		return err
	}
	moved := map[string]string{}
	for _, row := range groups {
		if len(row) > 3 && slices.Contains(reserved, row[2]) {
			moved[row[2]] = strconv.Itoa(freeID(m.files, groups, reserved...))
			row[2] = moved[row[2]]
		}
	}
	for _, row := range passwd {
		if len(row) > 3 {
			row[3] = cmp.Or(moved[row[3]], row[3])
		}
	}
	return errors.Join(groups.write(m.files, groupFile), passwd.write(m.files, passwdFile))
}

// makeHome creates the home directory of a passwd entry, or changes its owner. It runs after the account is created, so
// that the user can log in even if a damaged disk is not writable.
func makeHome(files vfs.FS, row []string) error {
	uid, err := strconv.Atoi(row[2])
	gid, err2 := strconv.Atoi(row[3])
	if err = errors.Join(err, err2); err != nil {
		return err
	}
	home := row[5]
	if has, group := fileOwner(files, home); has == uid && group == gid && uid != 0 {
		return nil
	}
	if err = vfs.MkdirAll(files, home, 0o755); err != nil {
		return err
	}
	return files.Chown(home, uid, gid)
}

// loginShell returns the user's configured shell, or the image's default.
func loginShell(files vfs.FS, user schema.User) string {
	defaults, _ := files.ReadFile("/etc/default/useradd") // not every image has it
	for line := range strings.Lines(string(defaults)) {
		if shell, ok := strings.CutPrefix(line, "SHELL="); ok && user.Shell == "" {
			return strings.Trim(shell, "\"' \n")
		}
	}
	return cmp.Or(user.Shell, "/bin/sh")
}

// fileOwner returns the UID and GID of a file, or 0, 0 if it does not exist.
func fileOwner(files vfs.FS, name string) (uid, gid int) {
	if info, err := files.Stat(name); err == nil {
		if owner, ok := info.Sys().(*syscall.Stat_t); ok {
			return int(owner.Uid), int(owner.Gid)
		}
	}
	return 0, 0
}

// writeFiles writes a step's files. A file whose owner does not exist is owned by root. New parent directories get the
// file's owner and mode 0755, because yip would give them the file's mode and make the file inaccessible
// (coreos/bugs#709).
func writeFiles(l logger.Interface, step schema.Stage, files vfs.FS, c plugins.Console) error {
	var errs []error
	step.Files = slices.Clone(step.Files)
	for i := range step.Files {
		f := &step.Files[i]
		if f.OwnerString != "" {
			passwd, err := readAccountDB(files, passwdFile)
			groups, err2 := readAccountDB(files, groupFile)
			if err = errors.Join(err, err2); err == nil {
				f.Owner, f.Group, err = lookupOwner(f.OwnerString, passwd, groups)
			}
			if err != nil {
				errs = append(errs, fmt.Errorf("set owner of %s: %w", f.Path, err))
			}
			f.OwnerString = ""
		}
		if _, err := files.Stat(path.Dir(f.Path)); errors.Is(err, fs.ErrNotExist) {
			above := schema.Directory{Path: path.Dir(f.Path), Owner: f.Owner, Group: f.Group}
			errs = append(errs, ensureDirs(l, schema.Stage{Directories: []schema.Directory{above}}, files, c))
		}
	}
	errs = append(errs, flattenErrors(plugins.EnsureFiles(l, step, files, c)))
	for _, f := range step.Files {
		errs = append(errs, restoreSpecialBits(files, f.Path, f.Permissions))
	}
	return errors.Join(errs...)
}

// downloadFiles fetches the files of a step.
func downloadFiles(l logger.Interface, step schema.Stage, files vfs.FS, c plugins.Console) error {
	errs := []error{flattenErrors(plugins.Download(l, step, files, c))}
	for _, d := range step.Downloads {
		errs = append(errs, restoreSpecialBits(files, d.Path, d.Permissions))
	}
	return errors.Join(errs...)
}

// restoreSpecialBits reapplies the setuid, setgid and sticky bits. yip sets them before chown, which clears them.
func restoreSpecialBits(files vfs.FS, name string, mode uint32) error {
	if fs.FileMode(mode)&^fs.ModePerm == 0 {
		return nil
	}
	return files.Chmod(name, fs.FileMode(mode))
}

// lookupOwner resolves USER or USER:GROUP to numeric IDs.
func lookupOwner(text string, passwd, groups accountDB) (uid, gid int, err error) {
	name, group, both := strings.Cut(text, ":")
	if uid, err = passwd.id(name); err != nil {
		return 0, 0, err
	}
	if both {
		gid, err = groups.id(group)
	} else {
		gid, err = strconv.Atoi(passwd.lookup(name)[3])
	}
	if err != nil {
		return 0, 0, err
	}
	return uid, gid, nil
}
