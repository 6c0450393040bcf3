package image

import (
	"fmt"
	"path"
	"regexp"
)

// systemLinkPattern are the names that lead to folders below /usr in all distributions of today.
var systemLinkPattern = regexp.MustCompile(`^(usr/)?(bin|sbin|lib|lib32|lib64|libx32)$`)

// replacedLink is a folder that a layer put where one below it had a link of the system.
type replacedLink struct {
	name, target string
	layer        int
	dir          *node
}

// checkSystemLinks refuses a tree in which a folder took the place of a link of the system. Builders that know no files below
// theirs write `bin/` before `bin/tool`, and /bin/sh is gone. Containers lose it the same way, so the folder is not
// merged into what the link leads to: an image would be one thing here, and another one wherever it was tried.
func (m *treeModel) checkSystemLinks() error {
	for _, link := range m.replacedLinks {
		if m.lookup(link.name) != link.dir { // a later layer has put the link back
			continue
		}
		to := path.Join("/", path.Dir(link.name), link.target)
		if path.IsAbs(link.target) {
			to = link.target
		}
		return fmt.Errorf("%w: layer %d puts a folder /%s in the place of the link to %s: nothing in %[4]s would be found "+
			"as /%[3]s/…; build that layer with its files in %[4]s", ErrMalformed, link.layer, link.name, to)
	}
	return nil
}
