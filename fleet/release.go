package fleet

import (
	"fmt"
	"strings"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/tree"
)

// plainBase returns the settings of base.yaml, provided that it can be edited.
func (d *Directory) plainBase() (*tree.Node, error) {
	file := d.sources[baseFile]
	if file == nil {
		return nil, api.UsageError(d.missingBaseError())
	}
	root, err := file.stored()
	if err != nil {
		return nil, api.UsageError(err)
	}
	if file.metadata != nil {
		return nil, api.UsageError(fmt.Errorf("%s is encrypted, so only sops can edit it", d.Path(baseFile)))
	}
	return root, nil
}

// SigningKeys returns the public keys of cosign-key in base.yaml, in PEM format. It returns none if an entry is a path
// or a keyless policy, whose files only the nodes have.
func (d *Directory) SigningKeys() (keys []string, _ error) {
	base, err := d.plainBase()
	for _, entry := range items(base.Get(pathSigningKeys)) {
		if !strings.HasPrefix(entry.Text, "-----BEGIN") {
			return nil, nil
		}
		keys = append(keys, entry.Text)
	}
	return keys, err
}

// SetRelease sets upgrade.release in base.yaml, and leaves the rest as it was written. It returns the file's path.
func (d *Directory) SetRelease(reference string) (path string, _ error) {
	if _, err := d.plainBase(); err != nil {
		return "", err
	}
	text, isInPlace, err := config.Edit(d.files[baseFile], pathRelease, reference)
	if err != nil || !isInPlace {
		return "", fmt.Errorf("cannot edit %s. Set %s to %s by hand", d.Path(baseFile), pathRelease, reference)
	}
	return d.Path(baseFile), d.config.WriteFile(baseFile, text, 0o644)
}
