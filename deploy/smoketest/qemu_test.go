package smoketest

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/deploy"
)

// writeDescriptor writes a firmware descriptor like those that distributions install.
func writeDescriptor(t *testing.T, dir, name, architecture, code, template, features string) {
	t.Helper()
	text := `{"description": "UEFI firmware", "interface-types": ["uefi"], "mapping": {"device": "flash",
		"executable": {"filename": "` + code + `", "format": "raw"}` + template + `},
		"targets": [{"architecture": "` + architecture + `", "machines": ["pc-q35-*"]}], "features": [` + features + `]}`
	require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644))
}

func TestFindUEFI_SkipsSecureBootFirmware(t *testing.T) {
	dir, variables := t.TempDir(), `, "nvram-template": {"filename": "/variables", "format": "raw"}`
	code := filepath.Join(dir, "code.fd")
	require.NoError(t, os.WriteFile(code, nil, 0o644))
	writeDescriptor(t, dir, "40-secure.json", "x86_64", code, variables, `"enrolled-keys", "requires-smm", "secure-boot"`)
	writeDescriptor(t, dir, "50-arm.json", "aarch64", code, variables, "")
	writeDescriptor(t, dir, "55-memory.json", "x86_64", code, "", "")
	writeDescriptor(t, dir, "57-missing.json", "x86_64", "/missing", variables, "")
	_, err := findUEFI(dir, AMD64)
	require.ErrorIs(t, err, ErrNoUEFI)

	writeDescriptor(t, dir, "60-edk2.json", "x86_64", code, variables, `"acpi-s3", "verbose-dynamic"`)
	found, err := findUEFI(dir, AMD64)
	require.NoError(t, err)
	m := machine{uefi: found}
	require.Equal(t, deploy.FirmwareUEFI, m.firmware())
	require.Subset(t, m.args(), []string{
		"if=pflash,readonly=on,format=raw,file=" + code, "if=pflash,snapshot=on,format=raw,file=/variables",
	})
}
