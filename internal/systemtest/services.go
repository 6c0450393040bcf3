package systemtest

import (
	"fmt"
	"os"
	"path/filepath"
)

// serviceTools are the programs through which Muster queries and controls the services of its machine.
var serviceTools = []string{"systemctl", "systemd-run", "journalctl", "networkctl", "chronyc"}

// HideServices calls run with a PATH in which systemctl and similar programs only fail, as on a machine without
// systemd. Call it from TestMain if a package's tests run a whole agent or command, because contributors run them as
// root. A test can still put its own fake first in PATH. It first calls [IsolateMounts].
func HideServices(run func() int) int {
	IsolateMounts()
	dir, err := os.MkdirTemp("", "muster-services-")
	if err != nil {
		panic(err)
	}
	defer os.RemoveAll(dir)
	for _, name := range serviceTools {
		script := fmt.Appendf(nil, "#!/bin/sh\necho 'package tests cannot use the %s of their host' >&2\nexit 1\n", name)
		if err := os.WriteFile(filepath.Join(dir, name), script, 0o755); err != nil {
			panic(err)
		}
	}
	if err := os.Setenv("PATH", dir+string(os.PathListSeparator)+os.Getenv("PATH")); err != nil {
		panic(err)
	}
	return run()
}
