package cmdutil

import (
	"cmp"
	"fmt"
	"os"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles"
)

// CheckSiteName returns a usage error unless name is valid for a site.
func CheckSiteName(name string) error {
	if !roles.IsLabel(name) {
		return UsageError(fmt.Errorf(
			"invalid site name %.64q; use --name with lower-case letters, digits and inner hyphens", name))
	}
	return nil
}

// LocalUserName suggests a name for this machine's key.
func LocalUserName() string {
	name := roles.ToLabel(cmp.Or(os.Getenv("USER"), os.Getenv("USERNAME")))
	if name == "" || name == api.Root.Name {
		return "admin"
	}
	return name
}
