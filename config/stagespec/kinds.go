package stagespec

import (
	"slices"
	"strings"
)

// Kind describes a stage of Kairos 4.
type Kind struct {
	Names   []string
	When    string // when Muster runs it; empty: never
	AtBoot  bool   // runs once per boot, so a change needs a reboot
	ByAgent bool   // the agent runs it, so it also runs on a package installation
	Hint    string
}

// BuildIntoImageHint is the advice for configurations that try to install software.
const BuildIntoImageHint = "build software into the OS image (see docs/guides/os-image.md)"

// Kairos runs the stages of an installation, an upgrade or a reset once. All of Muster's stages repeat, so the hints
// never suggest another stage.
const (
	dataDiskHint      = "to format and mount a disk once, use data_disk (see docs/guides/data-disk.md)"
	imageFilesHint    = "build files and programs into the OS image (see docs/guides/os-image.md)"
	installStagesHint = "no stage runs during installation, and the other stages repeat on every boot; " + dataDiskHint +
		"; " + imageFilesHint
	upgradeStagesHint = "no stage runs during an upgrade or reset, and the other stages repeat on every boot; " + imageFilesHint
)

// Kinds lists the stages in execution order.
var Kinds = []Kind{
	{Names: []string{"rootfs"}, AtBoot: true, When: "In the initramfs, with only the image and `/oem` mounted."},
	{Names: []string{"initramfs"}, AtBoot: true, When: "In the initramfs, with all file systems mounted."},
	{Names: []string{"fs"}, AtBoot: true, When: "Under systemd, once local file systems are mounted."},
	{Names: []string{"boot"}, AtBoot: true, When: "Under systemd, before console logins."},
	{Names: []string{"network"}, AtBoot: true, When: "Once the network is up."},
	{Names: []string{"reconcile"}, When: "Five minutes after boot, hourly, and when a new configuration " +
		"changes this stage."},
	{Names: []string{"kairos-agent.bootstrap"}, AtBoot: true, ByAgent: true, When: "Before the agent discovers its site."},
	{Names: roleStages("before"), AtBoot: true, ByAgent: true, When: "Once per boot, before K3s first starts."},
	{Names: roleStages("after"), AtBoot: true, ByAgent: true, When: "Once per boot, after K3s first starts."},
	{
		Names: []string{"muster.check"}, ByAgent: true,
		When: "Custom health check, which runs repeatedly. Persistent failure of a new image or configuration " +
			"causes a rollback.",
	},
	{
		Names: []string{"muster.restart"}, ByAgent: true,
		When: "Before a coordinated reboot, which waits until all steps succeed.",
	},
	{Names: []string{
		"kairos-install.pre", "kairos-install.after", "before-install", "after-install", "after-install-chroot",
		"kairos-uki-install.pre", "kairos-uki-install.after",
	}, Hint: installStagesHint},
	{Names: []string{
		"before-upgrade", "after-upgrade", "after-upgrade-chroot", "before-reset", "after-reset", "after-reset-chroot",
		"kairos-uki-upgrade.pre", "kairos-uki-upgrade.after", "kairos-uki-reset.pre", "kairos-uki-reset.after",
	}, Hint: upgradeStagesHint},
}

// KindOf returns the Kind of a stage, whose name may end in .before or .after.
func KindOf(stage string) (kind Kind, known bool) {
	part := strings.TrimSuffix(strings.TrimSuffix(stage, ".before"), ".after")
	i := slices.IndexFunc(Kinds, func(k Kind) bool {
		return slices.Contains(k.Names, stage) || slices.Contains(k.Names, part)
	})
	if i < 0 {
		return Kind{}, false
	}
	return Kinds[i], true
}

func roleStages(when string) (names []string) {
	for _, role := range []string{"master", "master/clusterinit", "master/ha", "worker"} {
		names = append(names, "provider-kairos.bootstrap."+when+"."+role)
	}
	return names
}

// FieldDocs documents the fields of yip's steps in execution order, starting with the conditions.
var FieldDocs = [][2]string{
	{"name", "Name in errors and logs"},
	{"after", "Steps of this stage that run first"},
	{"if", "Command that must succeed"},
	{"if_files", "Files that must (`any`, `all`) or must not (`none`) exist"},
	{"node", "Regular expression for the hostname"},
	{"only_os", "Regular expression for `PRETTY_NAME` in os-release"},
	{"only_os_version", "Regular expression for `VERSION_ID`"},
	{"only_arch", "Regular expression for the architecture (`amd64`, `arm64`)"},
	{"only_service_manager", "`systemd` or `openrc`"},
	{"dns", "Contents of resolv.conf"},
	{"downloads", "Files to download; certificates are verified, and `http://` causes a warning"},
	{"git", "Repository to clone; the server is verified unless `auth.insecure` is set"},
	{"ensure_entities", "User and group entries to add"},
	{"directories", "Directories to create"},
	{"files", "Files to write; yip renders `{{ .Values… }}` and leaves other templates unchanged"},
	{"commands", "Commands for `sh -c`, rendered like `files`"},
	{"delete_entities", "User and group entries to delete"},
	{"hostname", "Hostname until the next boot, rendered like the top-level `hostname`"},
	{"sysctl", "Kernel settings"},
	{"users", "Users, by name"},
	{"authorized_keys", "SSH keys, by user; `github:NAME` is fetched once the network is up"},
	{"modules", "Kernel modules"},
	{"timesyncd", "NTP servers"},
	{"systemctl", "Units to enable, disable, start, mask or override"},
	{"environment", "Variables for `/etc/environment`"},
	{"environment_file", "Alternative file for `environment`"},
	{"systemd_firstboot", "Arguments for systemd-firstboot"},
	{"datasource", "Cloud user data, applied from the next boot; a `cidata` volume needs no step"},
	{"layout", "Disk partitions; the system disk grows automatically"},
	{"package_pins", "Ignored: " + BuildIntoImageHint},
	{"packages", "Ignored: " + BuildIntoImageHint},
	{"unpack_images", "Images to unpack into a writable directory"},
}

// FieldNames returns the names of a step's fields.
func FieldNames() (names []string) {
	for _, field := range FieldDocs {
		names = append(names, field[0])
	}
	return names
}
