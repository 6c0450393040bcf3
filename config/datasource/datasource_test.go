package datasource

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/diskfs/go-diskfs/backend/file"
	"github.com/diskfs/go-diskfs/filesystem/iso9660"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/internal/systemtest"
)

// imageBuilders create volumes in the formats of common tools. The host kernel need not support their file systems.
var imageBuilders = map[string]func(t *testing.T, files map[string]string) string{
	"FAT12": func(t *testing.T, files map[string]string) string { return buildFAT(t, files, "1440") },
	"FAT16": func(t *testing.T, files map[string]string) string { return buildFAT(t, files, "32768") },
	"FAT32": func(t *testing.T, files map[string]string) string { return buildFAT(t, files, "131072", "-F") },
	"ISO 9660 with Rock Ridge": func(t *testing.T, files map[string]string) string {
		return buildISO(t, files, iso9660.FinalizeOptions{VolumeIdentifier: "cidata", RockRidge: true})
	},
	"ISO 9660 with Joliet": func(t *testing.T, files map[string]string) string {
		return buildISO(t, files, iso9660.FinalizeOptions{VolumeIdentifier: "cidata", Joliet: true})
	},
}

func buildFAT(t *testing.T, files map[string]string, kib string, options ...string) string {
	t.Helper()
	systemtest.Needs(t, "mtools")
	path := filepath.Join(t.TempDir(), "medium")
	runTool(t, "mformat", append(options, "-C", "-i", path, "-T", kib+"k", "-v", "CIDATA", "::")...)
	for name, text := range files {
		from := filepath.Join(t.TempDir(), name)
		require.NoError(t, os.WriteFile(from, []byte(text), 0o600))
		runTool(t, "mcopy", "-i", path, from, "::"+name)
	}
	return path
}

func runTool(t *testing.T, name string, args ...string) {
	t.Helper()
	out, err := exec.Command(name, args...).CombinedOutput()
	require.NoError(t, err, "%s", out)
}

func buildISO(t *testing.T, files map[string]string, options iso9660.FinalizeOptions) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "medium")
	volume, err := file.CreateFromPath(path, 4<<20)
	require.NoError(t, err)
	tree, err := iso9660.Create(volume, 4<<20, 0, 2048, t.TempDir())
	require.NoError(t, err)
	for name, text := range files {
		f, err := tree.OpenFile(name, os.O_CREATE|os.O_RDWR)
		require.NoError(t, err)
		_, err = f.Write([]byte(text))
		require.NoError(t, err)
		require.NoError(t, f.Close())
	}
	require.NoError(t, tree.Finalize(options))
	require.NoError(t, volume.Close())
	return path
}

const userData = "#cloud-config\np2p: {minimum_nodes: 4}\n"

func TestNoCloud_ReadsFATAndISO9660(t *testing.T) {
	systemtest.Needs(t, "mformat")
	long := userData + strings.Repeat("# a comment\n", 20000) // spans many clusters
	for name, volume := range imageBuilders {
		t.Run(name, func(t *testing.T) {
			parsed, err := Read(volume(t, map[string]string{
				"user-data": long, "meta-data": "instance-id: i-1\nlocal-hostname: till\n",
				"network-config": "version: 2\nbonds: {a: {}}\n",
			}))
			require.NoError(t, err)
			require.Equal(t, Data{
				UserData: []byte(long), Hostname: "till", NetworkError: "unsupported device type; only ethernets are supported",
			}, parsed)

			parsed, err = Read(volume(t, map[string]string{"user-data": userData}))
			require.NoError(t, err)
			require.Equal(t, Data{UserData: []byte(userData)}, parsed)

			parsed, err = Read(volume(t, map[string]string{
				"user-data": userData, "meta-data": "network-interfaces: |\n  iface eth0 inet static\n",
			}))
			require.NoError(t, err)
			require.Equal(t, "network-interfaces in meta-data is not supported", parsed.NetworkError)
		})
	}
}

func TestNoCloud_RejectsInvalidDataWithRemedy(t *testing.T) {
	for name, c := range map[string]struct {
		files map[string]string
		want  string
	}{
		"no user-data": {map[string]string{"meta-data": "{}"}, "read user-data"},
		"empty":        {map[string]string{"user-data": " \n"}, "empty; the first line must be #cloud-config"},
		"a script":     {map[string]string{"user-data": "#!/bin/sh\necho\n"}, "runcmd"},
		"MIME":         {map[string]string{"user-data": "MIME-Version: 1.0\n"}, "merge the parts into one file"},
		"no header":    {map[string]string{"user-data": "p2p: {}\n"}, "the first line must be #cloud-config"},
		"too large": {
			map[string]string{"user-data": userData + strings.Repeat("#", config.MaxSize)}, "exceeds the limit",
		},
		"no YAML": {map[string]string{"user-data": userData, "meta-data": "{"}, "local-hostname: node1"},
	} {
		t.Run(name, func(t *testing.T) {
			parsed, err := Read(buildFAT(t, c.files, "4096"))
			require.ErrorIs(t, err, ErrInvalid)
			require.ErrorContains(t, err, c.want)
			require.Zero(t, parsed)
		})
	}
}

func TestNoCloud_RejectsTruncatedVolume(t *testing.T) {
	path := buildFAT(t, map[string]string{"user-data": userData}, "1440")
	whole, err := os.ReadFile(path)
	require.NoError(t, err)
	for _, cut := range []int{0, 1, 511, 512, 600, 4096, 9216, len(whole) - 1} {
		require.NoError(t, os.WriteFile(path, whole[:cut], 0o600))
		if parsed, err := Read(path); err == nil {
			require.Equal(t, userData, string(parsed.UserData), "truncated after %d bytes", cut)
		}
	}
	_, err = Read(filepath.Join(t.TempDir(), "none"))
	require.ErrorIs(t, err, os.ErrNotExist)
}

func TestNoCloud_OverridesInstalledConfiguration(t *testing.T) {
	oem := t.TempDir()
	dir := filepath.Join(oem, filepath.Base(Dir))
	require.NoError(t, os.WriteFile(filepath.Join(oem, "90_custom.yaml"),
		[]byte("#cloud-config\nhostname: all\np2p: {minimum_nodes: 1, dns: true}\n"), 0o600))
	load := func(d Data) *config.Config {
		t.Helper()
		require.NoError(t, d.Save(dir))
		c, _, err := config.Load(t.Context(), config.Sources{Dirs: []string{oem}})
		require.NoError(t, err)
		return c
	}
	c := load(Data{UserData: []byte(userData), Hostname: "till"})
	require.Equal(t, "till", c.Hostname)
	require.Equal(t, 4, c.P2P.MinimumNodes, "the config drive overrides the flashed configuration")
	require.True(t, c.P2P.DNS)
	require.Equal(t, dir+"/userdata.yaml:2:22", c.Origin("p2p.minimum_nodes").String())
	info, err := os.Stat(dir + "/userdata.yaml")
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o600), info.Mode().Perm())

	c = load(Data{UserData: []byte("#cloud-config\nhostname: own\n"), Hostname: "till"})
	require.Equal(t, "own", c.Hostname, "user-data's own name wins, as in cloud-init")
	require.Equal(t, 1, c.P2P.MinimumNodes, "a new config drive replaces the previous one")

	require.Equal(t, "all", load(Data{UserData: []byte(userData)}).Hostname)
}

// An already configured disk may still need its host name from the volume.
func TestNoCloud_FindsLateUSBDrive(t *testing.T) {
	before := labelLinks
	t.Cleanup(func() { labelLinks = before })
	labelLinks = []string{filepath.Join(t.TempDir(), "cidata")}
	synctest.Test(t, func(t *testing.T) {
		begun := time.Now()
		require.Empty(t, Find(t.Context(), time.Minute))
		require.Zero(t, time.Since(begun), "no wait long after boot")
		require.Empty(t, Find(t.Context(), 5*time.Second))
		require.Equal(t, deviceTimeout-5*time.Second, time.Since(begun))
		time.AfterFunc(10*time.Second, func() { _ = os.WriteFile(labelLinks[0], nil, 0o600) })
		require.Equal(t, labelLinks[0], Find(t.Context(), 2*time.Second))
	})
}

func FuzzMetaData(f *testing.F) {
	f.Add([]byte("instance-id: i-1\nlocal-hostname: till\n"))
	f.Add([]byte("{local-hostname: [a]}"))
	f.Fuzz(func(t *testing.T, data []byte) {
		if name, _, err := parseMetaData(data); err != nil {
			require.Empty(t, name)
		}
	})
}

func TestRestrict_KeepsOnlyNetworkAndValidHostname(t *testing.T) {
	src := config.Sources{Inline: []byte("#cloud-config\np2p.network_token: secret")}
	d := Data{UserData: []byte("#cloud-config\nruncmd: [id]"), Hostname: "till", Network: []byte("network")}
	kept, err := d.Restrict(t.Context(), src, t.TempDir())
	require.NoError(t, err)
	require.Equal(t, Data{Hostname: d.Hostname, Network: d.Network}, kept)
	for _, d.Hostname = range []string{"a b", "{{ .Random }}"} {
		_, err = d.Restrict(t.Context(), src, t.TempDir())
		require.ErrorIs(t, err, ErrInvalid)
	}
}
