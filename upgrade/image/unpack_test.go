package image

import (
	"archive/tar"
	"bytes"
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/systemtest"
)

func TestUnpack_FollowsLayerRules(t *testing.T) {
	systemtest.Needs(t, "root")
	for name, c := range map[string]struct {
		layers [][]file
		want   map[string]string
	}{
		"a whiteout removes what is below": {
			[][]file{{dir("a"), {name: "a/x", body: "1"}, {name: "a/y", body: "2"}}, {{name: "a/.wh.x"}}},
			map[string]string{"a": "dir", "a/y": "2"},
		},
		"a whiteout removes a whole directory": {
			[][]file{{dir("a"), dir("a/b"), {name: "a/b/x", body: "1"}}, {{name: ".wh.a"}}}, map[string]string{},
		},
		"a whiteout leaves what its own layer made, before or after": {
			[][]file{
				{dir("a"), {name: "a/old", body: "1"}},
				{dir("a"), {name: "a/new", body: "2"}, {name: ".wh.a"}, {name: "a/more", body: "3"}},
			},
			map[string]string{"a": "dir", "a/new": "2", "a/more": "3"},
		},
		"an opaque directory hides only what is below": {
			[][]file{
				{dir("a"), {name: "a/old", body: "1"}},
				{dir("a"), {name: "a/new", body: "2"}, {name: "a/.wh..wh..opq"}},
			},
			map[string]string{"a": "dir", "a/new": "2"},
		},
		"an opaque directory deep below its layer's own": {
			[][]file{
				{dir("a"), dir("a/b"), {name: "a/b/old", body: "1"}},
				{{name: "a/b/new", body: "2"}, {name: "a/.wh..wh..opq"}},
			},
			map[string]string{"a": "dir", "a/b": "dir", "a/b/new": "2"},
		},
		"a whiteout of a missing path is ignored": {
			[][]file{{{name: "x", body: "1"}}, {{name: "no/where/.wh.y"}, {name: "x/.wh.y"}}},
			map[string]string{"x": "1"},
		},
		"aufs metadata is ignored": {
			[][]file{{{name: ".wh..wh.plnk", body: "1"}, {name: "x", body: "1"}}}, map[string]string{"x": "1"},
		},
		"the last duplicate entry wins": {
			[][]file{{{name: "x", body: "1"}, {name: "x", body: "22"}}}, map[string]string{"x": "22"},
		},
		"a file replaces a directory": {
			[][]file{{dir("x"), {name: "x/y", body: "1"}}, {{name: "x", body: "f"}}}, map[string]string{"x": "f"},
		},
		"a directory replaces a file": {
			[][]file{{{name: "x", body: "f"}}, {dir("x"), {name: "x/y", body: "1"}}},
			map[string]string{"x": "dir", "x/y": "1"},
		},
		"a directory replaces a link": {
			[][]file{{dir("u"), symlink("x", "u")}, {dir("x"), {name: "x/y", body: "1"}}},
			map[string]string{"u": "dir", "x": "dir", "x/y": "1"},
		},
		"a link replaces a directory": {
			[][]file{{dir("x"), {name: "x/y", body: "1"}}, {dir("u"), symlink("x", "u"), {name: "x/z", body: "2"}}},
			map[string]string{"u": "dir", "x": "-> u", "u/z": "2"},
		},
		"a directory twice keeps its files": {
			[][]file{{dir("x"), {name: "x/y", body: "1"}}, {dir("x")}}, map[string]string{"x": "dir", "x/y": "1"},
		},
		"implicit directories are created": {
			[][]file{{{name: "a/b/c", body: "1"}}}, map[string]string{"a": "dir", "a/b": "dir", "a/b/c": "1"},
		},
		"links of lower layers are followed": {
			[][]file{{dir("usr/bin"), symlink("bin", "usr/bin")}, {{name: "bin/sh", body: "1"}}},
			map[string]string{"usr": "dir", "usr/bin": "dir", "usr/bin/sh": "1", "bin": "-> usr/bin"},
		},
		"names are relative to the image root": {
			[][]file{
				{
					{name: "/", kind: tar.TypeDir},
					dir("./a"),
					{name: "/a/x", body: "1"},
					{name: "a/../y", body: "2"},
					hardlink("a/z", "/a/x"),
				},
				{{name: "/a/.wh.x"}},
			},
			map[string]string{"a": "dir", "y": "2", "a/z": "1"},
		},
		"a file that is named twice": {
			[][]file{{{name: "x", body: "1"}, hardlink("x", "./x")}}, map[string]string{"x": "1"},
		},
		"overlayfs's own whiteouts hide": {
			[][]file{{dir("a"), {name: "a/x", body: "1"}}, {{name: "a", kind: tar.TypeChar}}}, map[string]string{},
		},
		"overlayfs's own opaque directories hide": {
			[][]file{{dir("a"), {name: "a/x", body: "1"}}, {
				{name: "a", kind: tar.TypeDir, pax: map[string]string{xattrPrefix + "trusted.overlay.opaque": "y"}},
				{name: "a/y", body: "2"},
			}},
			map[string]string{"a": "dir", "a/y": "2"},
		},
		"a whiteout may be a link, as in aufs": {
			[][]file{{{name: "x", body: "1"}}, {{name: ".wh..wh.aufs"}, hardlink(".wh.x", ".wh..wh.aufs")}},
			map[string]string{},
		},
		"a contiguous file": {
			[][]file{{{name: "x", kind: tar.TypeCont}}}, map[string]string{"x": ""},
		},
		"GNU tar's incremental archives": {
			[][]file{{{name: "backup", kind: typeLabel}, {name: "a/", kind: typeDumpDir}, {name: "a/x", body: "1"}}},
			map[string]string{"a": "dir", "a/x": "1"},
		},
		"hard links are one file": {
			[][]file{{{name: "x", body: "1"}, hardlink("y", "x")}}, map[string]string{"x": "1", "y": "1"},
		},
		"a hard link of the layer below": {
			[][]file{{{name: "x", body: "1"}}, {hardlink("y", "x"), {name: ".wh.x"}}}, map[string]string{"y": "1"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			var layers [][]byte
			for _, l := range c.layers {
				layers = append(layers, tarOf(t, l...))
			}
			layout, _ := layoutOf(t, "linux/amd64", layers...)
			i := open(t, "ocifile:"+layout, Options{})
			to := t.TempDir()
			require.NoError(t, i.Unpack(t.Context(), to, nil))
			require.Equal(t, c.want, listTree(t, to))

			again := open(t, "dir:"+to, Options{})
			require.GreaterOrEqual(t, i.Bytes(), again.Bytes(),
				"what was counted before is there after, or was on the way")
		})
	}
}

func TestUnpack_NeverEscapesTree(t *testing.T) {
	systemtest.Needs(t, "root")
	outside := t.TempDir()
	secret := filepath.Join(outside, "secret")
	require.NoError(t, os.WriteFile(secret, []byte("mine"), 0o600))
	up := strings.Repeat("../", 20)
	for name, c := range map[string]struct {
		layers [][]file
		want   error // nil if the entry is confined instead of rejected
	}{
		"dots":                            {[][]file{{{name: up[:3] + "x", body: "1"}}}, ErrUnsafe},
		"dots in the middle":              {[][]file{{dir("a"), {name: "a/../../x", body: "1"}}}, ErrUnsafe},
		"dots after the root":             {[][]file{{{name: "/../x", body: "1"}}}, ErrUnsafe},
		"an absolute name":                {[][]file{{{name: secret, body: "evil"}}}, nil},
		"a hard link to an absolute name": {[][]file{{hardlink("x", secret)}}, ErrMalformed},
		"a hard link with dots":           {[][]file{{hardlink("x", up+secret[1:])}}, ErrUnsafe},
		"a hard link through a link": {
			[][]file{{symlink("d", outside), hardlink("x", "d/secret")}}, ErrMalformed,
		},
		"a hard link to nothing":      {[][]file{{hardlink("x", "y")}}, ErrMalformed},
		"a hard link to a directory":  {[][]file{{dir("y"), hardlink("x", "y")}}, ErrMalformed},
		"a hard link to itself alone": {[][]file{{hardlink("x", "x")}}, ErrMalformed},
		"a hard link to the root":     {[][]file{{hardlink("x", "/")}}, ErrMalformed},
		"a whiteout of the parent":    {[][]file{{{name: ".wh..."}}}, ErrUnsafe},
		"a whiteout of itself":        {[][]file{{{name: "a/.wh.."}}}, ErrUnsafe},
		"a whiteout of nothing":       {[][]file{{{name: ".wh."}}}, ErrUnsafe},
		"the root as a link":          {[][]file{{symlink("./", outside)}}, ErrUnsafe},
		"a symlink loop": {
			[][]file{{symlink("a", "b"), symlink("b", "a"), {name: "a/x", body: "1"}}}, ErrMalformed,
		},
		"a file below a file": {
			[][]file{{{name: "x", body: "1"}, {name: "x/y", body: "1"}}}, ErrMalformed,
		},
		"an attribute of overlayfs": {
			[][]file{{{name: "x", pax: map[string]string{xattrPrefix + "trusted.overlay.redirect": "/etc"}}}},
			ErrUnsafe,
		},
		"a huge name": {
			[][]file{{{name: strings.Repeat("x/", 3000) + "y", body: "1"}}}, ErrMalformed,
		},
		"a huge part of a name": {
			[][]file{{{name: strings.Repeat("x", 256), body: "1"}}}, ErrMalformed,
		},
		"an unknown entry type": {[][]file{{{name: "x", kind: 'Q'}}}, ErrMalformed},
		"a file through an absolute link": {
			[][]file{{symlink("d", outside)}, {dir(outside[1:]), {name: "d/secret", body: "evil"}}}, nil,
		},
		"a file through a link upwards": {
			[][]file{{symlink("d", up+outside[1:])}, {dir(outside[1:]), {name: "d/secret", body: "evil"}}}, nil,
		},
		"a whiteout through a link":          {[][]file{{symlink("d", outside)}, {{name: "d/.wh.secret"}}}, nil},
		"an opaque directory through a link": {[][]file{{symlink("d", outside)}, {{name: "d/.wh..wh..opq"}}}, nil},
		"a directory over a link": {
			[][]file{{symlink("d", outside)}, {dir("d"), {name: "d/secret", body: "evil"}}}, nil,
		},
		"a file over a link to a file": {[][]file{{symlink("s", secret)}, {{name: "s", body: "evil"}}}, nil},
		"a file over a hard link to a link": {
			[][]file{{symlink("s", secret), hardlink("t", "s"), {name: "t", body: "evil"}}}, nil,
		},
		"a whiteout of a directory with a link": {
			[][]file{{dir("a"), symlink("a/d", outside)}, {{name: ".wh.a"}}}, nil,
		},
		"a file over a directory that has links": {
			[][]file{{dir("a"), symlink("a/d", outside)}, {{name: "a", body: "1"}}}, nil,
		},
	} {
		t.Run(name, func(t *testing.T) {
			var layers [][]byte
			for _, l := range c.layers {
				layers = append(layers, tarOf(t, l...))
			}
			layout, _ := layoutOf(t, "linux/amd64", layers...)
			to := filepath.Join(t.TempDir(), "tree")
			i := open(t, "ocifile:"+layout, Options{})
			err := i.Unpack(t.Context(), to, nil)
			if c.want != nil {
				require.ErrorIs(t, err, c.want)
				require.NoDirExists(t, to)
			} else {
				require.NoError(t, err)
			}
			data, err := os.ReadFile(secret)
			require.NoError(t, err)
			require.Equal(t, "mine", string(data))
			require.Len(t, listTree(t, outside), 1)

			// The applier must be safe on its own, without the tree model resolving links.
			a, err := newApplier(t.TempDir(), func(int) {})
			require.NoError(t, err)
			defer a.close()
			alone := func(e *entry) error {
				switch {
				case e.whiteout || e.opaque:
					_ = a.remove(e.name)
				case e.Typeflag == tar.TypeLink:
					_ = a.link(e.name, e.target)
				default:
					_ = a.write(e.name, e)
				}
				return nil // ignore errors, so that later entries are tried too
			}
			for _, l := range layers {
				_ = eachEntry(t.Context(), bytes.NewReader(l), true, newBudget(1<<20), alone)
			}
			require.Len(t, listTree(t, outside), 1)
			data, err = os.ReadFile(secret)
			require.NoError(t, err)
			require.Equal(t, "mine", string(data))
		})
	}
}

func TestUnpack_PreservesMetadata(t *testing.T) {
	systemtest.Needs(t, "root")
	capability := "\x01\x00\x00\x02\x00\x04\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00"
	layer := tarOf(t,
		file{name: "su", body: "x", mode: 0o4755}, dir("tmp"),
		file{
			name: "ping",
			body: "x",
			pax:  map[string]string{xattrPrefix + "security.capability": capability, xattrPrefix + "user.note": "a=b"},
		},
		file{name: "null", kind: tar.TypeChar, mode: 0o666, major: 1},
		file{name: "pipe", kind: tar.TypeFifo, mode: 0o600}, symlink("init", "/lib/systemd"), hardlink("su2", "su"),
		file{name: "tmp", kind: tar.TypeDir, mode: 0o1777}, file{name: "tmp/x", body: "1"},
	)
	layout, _ := layoutOf(t, "linux/amd64", layer)
	one, two := t.TempDir(), t.TempDir()
	require.NoError(t, open(t, "ocifile:"+layout, Options{}).Unpack(t.Context(), one, nil))
	require.NoError(t, open(t, "dir:"+one, Options{}).Unpack(t.Context(), two, nil))
	for _, root := range []string{one, two} {
		stat := func(name string) (st unix.Stat_t) {
			require.NoError(t, unix.Lstat(filepath.Join(root, name), &st))
			return st
		}
		require.EqualValues(t, unix.S_IFREG|0o4755, stat("su").Mode)
		require.EqualValues(t, unix.S_IFDIR|0o1777, stat("tmp").Mode)
		require.EqualValues(t, unix.S_IFCHR|0o666, stat("null").Mode)
		require.EqualValues(t, unix.Mkdev(1, 0), stat("null").Rdev)
		require.EqualValues(t, unix.S_IFIFO|0o600, stat("pipe").Mode)
		require.Equal(t, stat("su").Ino, stat("su2").Ino)
		require.EqualValues(t, 1000, stat("tmp").Mtim.Sec, "a directory keeps its time though a file came later")
		value := make([]byte, 100)
		n, err := unix.Lgetxattr(filepath.Join(root, "ping"), "security.capability", value)
		require.NoError(t, err)
		require.Equal(t, capability, string(value[:n]))
	}
	require.Equal(t, open(t, "dir:"+one, Options{}).Identity(), open(t, "dir:"+two, Options{}).Identity())
}

func TestUnpack_RejectsDecompressionBomb(t *testing.T) {
	bomb := tarOf(t, file{name: "x", body: strings.Repeat("\x00", 80<<20)})
	layout, _ := layoutOf(t, "linux/amd64", bomb) // 80 MiB in 80 kB
	to := filepath.Join(t.TempDir(), "tree")
	err := open(t, "ocifile:"+layout, Options{}).Unpack(t.Context(), to, nil)
	require.ErrorIs(t, err, ErrTooLarge)
	require.ErrorContains(t, err, "limited to 71 MiB")
	require.NoDirExists(t, to)

	packed := filepath.Join(t.TempDir(), "bomb.tar.gz")
	require.NoError(t, os.WriteFile(packed, gzipped(t, bomb), 0o600))
	_, err = tryOpen(t, "file:"+packed, Options{})
	require.ErrorIs(t, err, ErrTooLarge)
}

func TestUnpack_EnforcesBudget(t *testing.T) {
	systemtest.Needs(t, "root")
	many := func(f func(i int) file) (all []file) {
		for i := range 3000 {
			all = append(all, f(i))
		}
		return all
	}
	here := func(i int) file { return file{name: fmt.Sprint("a/", i)} }
	long := strings.Repeat("x", 1000)
	roundabout := strings.Repeat("a/../", 500) + "a"
	for name, files := range map[string][]file{
		"attributes of links": many(func(i int) file {
			l := symlink(fmt.Sprint("l", i), "a")
			l.pax = map[string]string{xattrPrefix + "user.x": long}
			return l
		}),
		"long symlink chains": many(func(i int) file { return symlink(fmt.Sprint("l", i), long) }),
		"names that lead through roundabout links": append([]file{dir("a"), symlink("l", roundabout)},
			many(func(i int) file { return file{name: fmt.Sprint("l/", i)} })...),
		"implicit directories": many(func(i int) file {
			return file{name: fmt.Sprint(i, strings.Repeat("/x", 20))}
		}),
		"a directory hidden again and again": append(many(here),
			many(func(int) file { return file{name: "a/" + opaqueMarker} })...),
	} {
		t.Run(name, func(t *testing.T) {
			data := tarOf(t, files...)
			small := func() *budget { return &budget{bytes: 1 << 30, entries: maxEntries, memory: 1 << 20, steps: 1 << 20} }
			require.ErrorIs(t, newTreeModel(false).add(t.Context(), bytes.NewReader(data), true, small()), ErrTooCostly)
			a, err := newApplier(t.TempDir(), func(int) {})
			require.NoError(t, err)
			defer a.close()
			require.ErrorIs(t, a.add(t.Context(), bytes.NewReader(data), true, small()), ErrTooCostly)
		})
	}
	t.Run("files are not buffered in memory", func(t *testing.T) {
		data := tarOf(t, file{name: "usr/bin/muster", body: strings.Repeat("x", 2<<20)})
		require.NoError(t, newTreeModel(false).add(t.Context(), bytes.NewReader(data), true,
			&budget{bytes: 1 << 30, entries: maxEntries, memory: 1 << 20, steps: maxSteps}))
	})
	t.Run("inspected files", func(t *testing.T) {
		data := tarOf(t, many(func(i int) file {
			return file{name: fmt.Sprint(i, "/os-release"), body: long}
		})...)
		err := newTreeModel(false).add(t.Context(), bytes.NewReader(data), true,
			&budget{bytes: 1 << 30, entries: maxEntries, memory: 1 << 20, steps: maxSteps})
		require.ErrorIs(t, err, ErrTooCostly)
	})
}

func TestUnpack_RequiresEmptyDirectory(t *testing.T) {
	systemtest.Needs(t, "root")
	layout, _ := layoutOf(t, "linux/amd64", tarOf(t, file{name: "x", body: "1"}))
	i := open(t, "ocifile:"+layout, Options{})
	to := t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(to, "lost+found"), 0o700))
	require.NoError(t, i.Unpack(t.Context(), to, nil))
	require.ErrorContains(t, i.Unpack(t.Context(), to, nil), "directory is not empty")
	require.FileExists(t, filepath.Join(to, "x"), "existing files are kept")
}

func TestUnpack_CleansUpOnFullDisk(t *testing.T) {
	systemtest.Needs(t, "root")
	small := t.TempDir()
	require.NoError(t, unix.Mount("tmpfs", small, "tmpfs", 0, "size=256k"))
	defer func() { require.NoError(t, unix.Unmount(small, 0)) }()
	layout, _ := layoutOf(t, "linux/amd64", tarOf(t, file{name: "x", body: strings.Repeat("y", 1<<20)}))
	err := open(t, "ocifile:"+layout, Options{}).Unpack(t.Context(), small, nil)
	require.ErrorIs(t, err, unix.ENOSPC)
	require.Empty(t, listTree(t, small))
}

func TestPlainTree_IdentityIsIndependentOfFormat(t *testing.T) {
	systemtest.Needs(t, "root")
	files := []file{
		dir("etc"),
		{name: "etc/os-release", body: "IMAGE_ID=box\nIMAGE_VERSION=\"v7\"\n"},
		symlink("lib", "usr/lib"),
		{name: "lib/x", body: "1"},
		hardlink("y", "lib/x"),
	}
	plain := tarOf(t, append([]file{dir("usr"), dir("usr/lib")}, files...)...)
	var ids []Identity
	for name, data := range map[string][]byte{"a.tar": plain, "b.tgz": gzipped(t, plain)} {
		path := filepath.Join(t.TempDir(), name)
		require.NoError(t, os.WriteFile(path, data, 0o600))
		i := open(t, "file:"+path, Options{})
		to := t.TempDir()
		require.NoError(t, i.Unpack(t.Context(), to, nil))
		d := open(t, "dir:"+to, Options{})
		require.Equal(t, i.Bytes(), d.Bytes())
		require.NoError(t, os.WriteFile(filepath.Join(to, "usr/lib/x"), []byte("2"), 0o755))
		require.NotEqual(t, i.Identity().ID, open(t, "dir:"+to, Options{}).Identity().ID)
		ids = append(ids, i.Identity(), d.Identity())
	}
	require.Equal(t, "v7", ids[0].Version)
	require.True(t, isHex(ids[0].ID))
	for _, id := range ids {
		require.Equal(t, ids[0], id)
	}
}

func TestPlainTree_ReportsTruncatedTar(t *testing.T) {
	plain := tarOf(t, file{name: "x", body: strings.Repeat("z", 5000)})
	for name, data := range map[string][]byte{"plain": plain[:3000], "compressed": gzipped(t, plain)[:60]} {
		path := filepath.Join(t.TempDir(), name)
		require.NoError(t, os.WriteFile(path, data, 0o600))
		_, err := tryOpen(t, "file:"+path, Options{})
		require.ErrorIs(t, err, ErrTruncated, name)
	}
}

func FuzzLayer(f *testing.F) {
	f.Add(tarOf(f, dir("a"), file{name: "a/x", body: "1"}, symlink("l", "/a"), file{name: "l/y", body: "2"}),
		tarOf(f, file{name: "a/.wh.x"}))
	f.Add(tarOf(f, hardlink("x", "../y")), []byte("no tar"))
	f.Fuzz(func(t *testing.T, one, two []byte) {
		outside := t.TempDir()
		to := filepath.Join(outside, "tree")
		require.NoError(t, os.Mkdir(to, 0o755))
		a, err := newApplier(to, func(int) {})
		require.NoError(t, err)
		defer a.close()
		s := newTreeModel(true)
		for _, l := range [][]byte{one, two} {
			applied := a.add(t.Context(), bytes.NewReader(l), true, newBudget(1<<20))
			modelled := s.add(t.Context(), bytes.NewReader(l), true, newBudget(1<<20))
			if applied != nil || modelled != nil {
				break
			}
		}
		found, err := os.ReadDir(outside)
		require.NoError(t, err)
		require.Len(t, found, 1, fmt.Sprint(found))
	})
}

func TestSums_CoverUnpackedFiles(t *testing.T) {
	systemtest.Needs(t, "root")
	layout, _ := layoutOf(t, "linux/amd64",
		tarOf(t, file{name: "kept", body: "one"}, file{name: "replaced", body: "old"}),
		tarOf(t, file{name: "replaced", body: "new"}, hardlink("linked", "kept"), file{name: "empty"}),
		tarOf(t, symlink("link", "kept")))
	i, to := open(t, "ocifile:"+layout, Options{}), t.TempDir()
	require.NoError(t, i.Unpack(t.Context(), to, nil))
	for name, body := range map[string]string{"kept": "one", "linked": "one", "replaced": "new", "empty": ""} {
		sum := i.Sums().Lookup(filepath.Join(to, name))
		require.Equal(t, digestOf([]byte(body)), hex.EncodeToString(sum), name)
	}
	for _, name := range []string{"link", "missing"} {
		require.Nil(t, i.Sums().Lookup(filepath.Join(to, name)), name)
	}
}
