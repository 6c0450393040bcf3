package internal

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/steps"
	"github.com/muster-edge/muster/internal/systemtest"
)

func TestImportDatasource_AppliesConfigDrive(t *testing.T) {
	systemtest.Needs(t, "mformat")
	dir, oem := t.TempDir(), t.TempDir()
	medium := filepath.Join(dir, "medium")
	clitest.RunTool(t, "mformat", "-C", "-i", medium, "-f", "1440", "-v", "CIDATA", "::")
	put := func(text string) {
		from := clitest.WriteConfig(t, text)
		clitest.RunTool(t, "mcopy", "-o", "-i", medium, from, "::user-data")
	}
	src, dataDir := config.Sources{Dirs: []string{oem}}, filepath.Join(oem, "95_userdata")
	var resp bytes.Buffer
	take := func() error { return importDatasource(t.Context(), &resp, medium, dataDir, src, steps.Runner{}) }
	lines := func(name string) int {
		text, _ := os.ReadFile(filepath.Join(dir, name)) // a missing file has no lines
		return bytes.Count(text, []byte("\n"))
	}

	stages := "\nstages:\n  initramfs: [{commands: [echo >>" + dir + "/early]}]\n" +
		"  boot: [{commands: [echo >>" + dir + "/boot]}]\n"
	put("#cloud-config\nhostname: till" + stages)
	require.NoError(t, take())
	require.Contains(t, resp.String(), dataDir)
	require.Contains(t, resp.String(), "name        till (fixed, so use this file for one machine only)\n")
	require.Equal(t, 1, lines("early"), "missed stages run now")
	require.Zero(t, lines("boot"), "later stages do not run yet")
	require.NoError(t, take())
	require.Equal(t, 1, lines("early"), "a second import repeats no step")

	put("#!/bin/sh\n")
	var exit *api.ExitError
	require.ErrorAs(t, take(), &exit)
	require.Equal(t, api.ExitUsage, exit.Code)
	c, _, err := config.Load(t.Context(), src)
	require.NoError(t, err)
	require.Equal(t, "till", c.Hostname, "a rejected drive changes nothing")

	put("#cloud-config\np2p: {rolle: master}" + stages)
	require.ErrorContains(t, take(), dataDir+"/userdata.yaml:2:7: p2p.rolle: unknown key; did you mean role?")
}

func TestImportDatasource_RunsNoCommandOnMachineWithToken(t *testing.T) {
	systemtest.Needs(t, "mformat")
	const flashed, imported = "90_custom.yaml", "95_userdata/userdata.yaml"
	const token, trust = "p2p.network_token: secret\n", "install.trust_config_drive: true\n"
	for name, tc := range map[string]struct {
		file, text    string
		runs, isValid bool
	}{
		"no token":                  {flashed, "", true, true},
		"flashed":                   {flashed, token, false, true},
		"flashed with a typo":       {flashed, token + "p2p.rolle: x", false, false},
		"flashed and damaged":       {flashed, token + "[", false, false},
		"allowed by its own file":   {flashed, token + trust, true, true},
		"earlier drive":             {imported, token, false, true},
		"earlier drive with a typo": {imported, token + "p2p.rolle: x", true, true},
	} {
		t.Run(name, func(t *testing.T) {
			dir, oem := t.TempDir(), t.TempDir()
			medium, proof, dataDir := dir+"/medium", dir+"/proof", oem+"/95_userdata"
			require.NoError(t, os.Mkdir(dataDir, 0o700))
			require.NoError(t, os.WriteFile(filepath.Join(oem, tc.file), []byte("#cloud-config\n"+tc.text), 0o600))
			drive := "#cloud-config\nhostname: till\n" + trust + "stages.initramfs: [{commands: [touch " + proof + "]}]\n"
			clitest.RunTool(t, "mformat", "-C", "-i", medium, "-f", "1440", "-v", "CIDATA", "::")
			clitest.RunTool(t, "mcopy", "-i", medium, clitest.WriteConfig(t, drive), "::user-data")
			src := config.Sources{Dirs: []string{oem}}
			for range 2 { // the first boot must not open the second
				err := importDatasource(t.Context(), new(bytes.Buffer), medium, dataDir, src, steps.Runner{})
				require.Equal(t, tc.isValid, err == nil, "%v", err)
			}
			_, err := os.Stat(proof)
			require.Equal(t, tc.runs, err == nil)
			if tc.isValid {
				c, _, err := config.Load(t.Context(), src)
				require.NoError(t, err)
				require.Equal(t, "till", c.Hostname)
				require.True(t, tc.runs || c.P2P.NetworkToken != "", "the machine keeps its token")
			}
		})
	}
}
