package staging

import (
	"path"
	"slices"
	"strings"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/upgrade/boot"
)

// Layout returns this machine's layout, extended by the install.bind_mounts and the layout files of cfg, which may be
// nil. It ignores the conditions of steps, because they may hold on another node.
func Layout(cfg *config.Config) boot.Layout {
	if cfg == nil {
		return boot.BootedLayout()
	}
	var files [][]byte
	add := func(name, text string) {
		if slices.Contains(boot.LayoutFiles, path.Base(name)) {
			files = append(files, []byte(text))
		}
	}
	stages, _ := cfg.Stages().Steps() // invalid steps do not run
	for _, step := range slices.Concat(stages["rootfs.before"], stages["rootfs"], stages["rootfs.after"]) {
		for key, value := range step.Environment {
			add(step.EnvironmentFile, key+"="+strings.ReplaceAll(value, "\n", " "))
		}
		for _, file := range step.Files {
			add(file.Path, file.Content)
		}
	}
	return boot.BootedLayout(files...)
}
