package contract

import (
	"path"
	"regexp"
	"slices"
	"strings"
)

// criticalUnits are needed for a machine to boot and be reachable.
var criticalUnits = []string{
	"systemd-journald.service", "systemd-udevd.service", "dbus.service", "dbus-broker.service", "muster.service",
	"systemd-networkd.service", "NetworkManager.service",
}

var (
	unitUserPattern = regexp.MustCompile(`(?m)^User=([a-z_][\w-]*)\s*$`)
	unitNamePattern = regexp.MustCompile(`^\w[\w.:@-]*\.(service|socket|timer|target|mount|path)$`)
)

func (r *rootDir) hasSystemd() bool { return r.checkExecutable(systemdPath) == nil }

// checkUnits checks the systemd units on which a boot depends.
func (c *checker) checkUnits() {
	for _, unit := range requiredUnits {
		if !isUnitEnabled(c.root, unit, unitDir) {
			c.failf(path.Join(unitDir, unit), "is missing or not enabled; link it from a *.wants directory in "+
				"/usr/lib/systemd/system (upgrades do not update /etc/systemd)")
		}
	}
	c.checkInteractiveUnits()
	for _, unit := range c.enabledUnits() {
		if !slices.Contains(criticalUnits, unit) {
			continue
		}
		user := unitUserPattern.FindSubmatch(c.root.read(c.unitFile(unit)))
		if user != nil && !c.hasUser(string(user[1])) {
			c.failf("etc/passwd", "lacks the user %s, required by %s", user[1], unit)
		}
	}
}

// hasUser reports whether the user exists in /etc/passwd or will be created by systemd-sysusers.
func (c *checker) hasUser(name string) bool {
	named := regexp.MustCompile(`(?m)^(u!?\s+"?)?` + regexp.QuoteMeta(name) + `\b`)
	if named.Match(c.root.read("etc/passwd")) {
		return true
	}
	const made = "usr/lib/sysusers.d"
	return slices.ContainsFunc(c.root.list(made), func(file string) bool { return named.Match(c.root.read(path.Join(made, file))) })
}

// unitDirs is systemd's unit search path, in order of precedence.
var unitDirs = []string{"etc/systemd/system", unitDir}

// unitFile returns the path of a unit's file, or "" if it is missing or masked. Removed packages leave links in *.wants
// and mask the unit.
func (c *checker) unitFile(unit string) string {
	name, _, isInstance := strings.Cut(unit, "@")
	for _, dir := range unitDirs {
		at := path.Join(dir, unit)
		if _, err := c.root.Lstat(at); err != nil && isInstance {
			at = path.Join(dir, name+"@"+path.Ext(unit))
		}
		if _, err := c.root.Lstat(at); err == nil {
			if c.root.checkFile(at) != nil { // a link to /dev/null, or an empty file
				return ""
			}
			return at
		}
	}
	return ""
}

// enabledUnits returns the enabled units, including socket-activated services.
func (c *checker) enabledUnits() (units []string) {
	for _, dir := range unitDirs {
		for _, wants := range c.root.list(dir) {
			if !strings.HasSuffix(wants, ".wants") {
				continue
			}
			for _, unit := range c.root.list(path.Join(dir, wants)) {
				service := strings.TrimSuffix(unit, ".socket") + ".service"
				if unitNamePattern.MatchString(unit) && c.unitFile(unit) != "" {
					units = append(units, unit)
				}
				if service != unit+".service" && unitNamePattern.MatchString(service) && c.unitFile(service) != "" {
					units = append(units, service)
				}
			}
		}
	}
	slices.Sort(units)
	return slices.Compact(units)
}

var (
	ttyInputPattern = regexp.MustCompile(`(?m)^StandardInput=tty`)
	oneshotPattern  = regexp.MustCompile(`(?m)^Type=oneshot`)
	// firstBootPattern matches a condition that is never true, because muster-init provides a machine-id.
	firstBootPattern = regexp.MustCompile(`(?m)^ConditionFirstBoot=yes`)
)

// checkInteractiveUnits rejects units that block early boot on keyboard input.
func (c *checker) checkInteractiveUnits() {
	for _, dir := range unitDirs {
		for _, target := range []string{"sysinit.target.wants", "basic.target.wants"} {
			for _, unit := range c.root.list(path.Join(dir, target)) {
				text := c.root.read(c.unitFile(unit))
				if ttyInputPattern.Match(text) && oneshotPattern.Match(text) && !firstBootPattern.Match(text) {
					c.failf(path.Join(dir, unit), "blocks the boot while it waits for keyboard input; disable it")
				}
			}
		}
	}
}
