package stagespec

import (
	"cmp"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/mudler/yip/pkg/schema"
)

// Login is an account for which the configuration sets a password or a usable SSH key.
type Login struct {
	Name        string
	Keys        []string // sorted lines of authorized_keys, and sources such as github:NAME
	Password    bool     // the console accepts a password
	SSHPassword bool     // SSH accepts it too
	Admin       bool     // can become root; Muster's image gives sudo to the groups admin and sudo
	Shell       string   // empty: the image's default
	NotCreated  bool     // no step creates the account, so the keys work only if the image has it
}

// systemUsers are the accounts of Muster's image that have no shell (Debian's base-passwd, and services).
var systemUsers = strings.Fields("daemon bin sys sync games man lp mail news uucp proxy www-data backup list irc " +
	"nobody _apt systemd-network systemd-resolve _chrony messagebus sshd")

// Logins returns the accounts that can log in, sorted by name. It assumes that the conditions of all steps hold. It
// knows nothing of what commands do, or of the image's own passwords and keys.
func (s Stages) Logins() (all []Login) {
	users, keys := CollectUsers(s.AutomaticSteps())
	for _, name := range slices.Sorted(maps.Keys(keys)) {
		user, isCreated := users[name]
		isRoot := name == "root"
		login := Login{Name: name, Shell: user.Shell, NotCreated: !isCreated && !isRoot}
		usable := slices.DeleteFunc(KeyLines(keys[name]), func(line string) bool { return checkAuthorizedKeys(line) != "" })
		login.Keys = slices.Compact(slices.Sorted(slices.Values(usable)))
		login.Password = hasPassword(user)
		login.SSHPassword = login.Password && !isRoot && !s.SSHHardened()
		groups := append([]string{cmp.Or(user.PrimaryGroup, name)}, user.Groups...)
		hasSudo := slices.Contains(groups, "admin") || (login.Password && slices.Contains(groups, "sudo"))
		login.Admin = isRoot || user.UID == "0" || hasSudo

		hasShell := !slices.Contains(systemUsers, name) && !slices.Contains([]string{"nologin", "false"}, path.Base(user.Shell))
		hasCredentials := login.Password || len(login.Keys) > 0
		if UserNamePattern.MatchString(name) && hasShell && hasCredentials {
			all = append(all, login)
		}
	}
	return all
}

// CollectUsers returns the users and their keys by name. As on a machine, the first definition creates a user, and later
// ones only change the password and add keys.
func CollectUsers(steps []PlacedStep) (users map[string]schema.User, keys map[string][]string) {
	users = map[string]schema.User{}
	keys = map[string][]string{}
	for _, step := range steps {
		for name, user := range step.Users {
			if first, exists := users[name]; !exists {
				users[name] = user
			} else if user.PasswordHash != "" {
				first.PasswordHash = user.PasswordHash
				first.LockPasswd = user.LockPasswd
				users[name] = first
			}
			keys[name] = append(keys[name], user.SSHAuthorizedKeys...)
		}
		for name, entries := range step.SSHKeys {
			keys[name] = append(keys[name], entries...)
		}
		for _, file := range step.Files {
			if home, isKeyFile := strings.CutSuffix(file.Path, "/.ssh/authorized_keys"); isKeyFile {
				text, _ := decodeContent(file) // the step fails, and authorizes nothing
				keys[path.Base(home)] = append(keys[path.Base(home)], text)
			}
		}
	}
	return users, keys
}

func hasPassword(user schema.User) bool {
	return !user.LockPasswd && strings.Trim(user.PasswordHash, "!*\r\n") != "" && user.PasswordHash[0] != '!'
}

// LoginSteps holds the users and SSH keys of the steps that run on every boot.
type LoginSteps struct {
	// Accounts holds the users of each step without their keys, in execution order.
	Accounts []map[string]schema.User
	// Keys holds the keys and key sources by user.
	Keys map[string][]string
}

// FindLoginSteps collects the users and keys of steps.
func FindLoginSteps(steps []PlacedStep) LoginSteps {
	found := LoginSteps{Keys: map[string][]string{}}
	for _, step := range steps {
		if !step.runsOnEveryBoot() {
			continue
		}
		users := map[string]schema.User{}
		for name, user := range step.Users {
			found.Keys[name] = append(found.Keys[name], KeyLines(user.SSHAuthorizedKeys)...)
			user.SSHAuthorizedKeys = nil
			users[name] = user
		}
		for name, entries := range step.SSHKeys {
			found.Keys[name] = append(found.Keys[name], KeyLines(entries)...)
		}
		found.Accounts = append(found.Accounts, users)
	}
	return found
}

// Definitions returns a user's definitions, in execution order.
func (s LoginSteps) Definitions(name string) (all []schema.User) {
	for _, users := range s.Accounts {
		if user, defined := users[name]; defined {
			all = append(all, user)
		}
	}
	return all
}

// HomeDir returns the configured home directory of a user, or the default.
func HomeDir(name, configured string) string {
	switch {
	case configured != "":
		return path.Join("/", configured)
	case name == "root":
		return "/root"
	}
	return path.Join("/home", name)
}
