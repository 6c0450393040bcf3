package contract

import (
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/upgrade/boot"
)

// Note describes a problem for which a node does not refuse an image.
type Note = Violation

// passwordPattern matches the lines of shadow(5) with a password that is neither locked nor empty.
var passwordPattern = regexp.MustCompile(`(?m)^([\w.-]{1,32}):[^!*:]`)

// maxListed limits the files or users that the notes of one kind name.
const maxListed = 10

// Notes returns the notes about the tree at root, on a machine with the given layout.
func Notes(root string, layout boot.Layout) (notes []Note) {
	r, err := openRootDir(root)
	if err != nil {
		return nil // Check reports it
	}
	defer r.Close()
	for _, user := range passwordPattern.FindAllSubmatch(r.read("etc/shadow"), maxListed) {
		notes = append(notes, Note{"/etc/shadow", fmt.Sprintf("has a password for %s, which all machines would share; "+
			"remove it with `usermod -p '*' %[1]s`, and set passwords in the cloud-config", user[1])})
	}
	for _, f := range blockingFirewalls(r) {
		notes = append(notes, Note{"/" + f.configPath, "blocks other nodes; open ports 4847 (TCP and UDP) and 51820 " +
			"(UDP) and allow all traffic on muster0, or disable " + f.unit})
	}
	return slices.Concat(hiddenFileNotes(r, layout.DiskPaths()), manifestNotes(r), notes, policyModuleNotes(r))
}

// hiddenFileNotes names the image's files below mounts. A persistent path starts as a copy of the first image that has
// files there, so later images cannot change it. A volume never shows them.
func hiddenFileNotes(r *rootDir, mounts []string) (notes []Note) {
	for _, dir := range mounts {
		files := slices.DeleteFunc(filesBelow(r, dir, mounts), r.isCopiedManifest)
		if more := len(files) - maxListed; more > 0 {
			files = append(files[:maxListed], fmt.Sprintf("and %d more", more))
		}
		for i := range files {
			files[i] = sanitize.Truncate(files[i])
		}
		if len(files) > 0 {
			notes = append(notes, Note{dir, "is persistent, so it hides the image's " + strings.Join(files, ", ") +
				"; move programs to /usr/bin, or write the files at each boot with a stage in /system/oem"})
		}
	}
	return notes
}

// stockFiles are in every Debian system. A note about them would teach users to ignore notes.
var stockFiles = []string{"/root/.bashrc", "/root/.profile", "/usr/local/man"}

// filesBelow returns the links and non-empty files below dir, except those in other mounts.
func filesBelow(r *rootDir, dir string, mounts []string) (files []string) {
	for _, base := range r.list(dir) {
		name := path.Join(dir, base)
		switch st, err := r.Lstat(name); {
		case err != nil, slices.Contains(mounts, name), slices.Contains(stockFiles, name):
		case st.Mode&unix.S_IFMT == unix.S_IFDIR:
			files = append(files, filesBelow(r, name, mounts)...)
		case st.Size > 0:
			files = append(files, name)
		}
	}
	return files
}
