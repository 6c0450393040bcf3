package fleet

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/client"
)

var errNoRepository = errors.New("the fleet directory is not in a Git repository")

// git runs Git for the repository that holds dir, and returns its output. It fails with errNoRepository if there is none.
//
// Except for [Directory.Commit], use only commands that work on the object database. Those that look at the working tree,
// such as status and diff, run the filters that a branch selects in .gitattributes. Paths are relative to the top of the
// repository.
func git(ctx context.Context, dir string, stdin io.Reader, args ...string) ([]byte, error) {
	top, _, err := findRepository(dir)
	if err != nil {
		return nil, err
	}
	// Left to itself, Git would accept committed files as a bare repository, and obey the programs in its configuration.
	options := []string{"--git-dir=.git", "--no-replace-objects", "--literal-pathspecs", "-c", "core.fsmonitor=false"}
	cmd := exec.CommandContext(ctx, "git", append(options, args...)...)
	cmd.Dir = top
	if args[0] == "fetch" {
		cmd.Args = slices.Insert(cmd.Args, 1, "-c", "core.hooksPath="+os.DevNull) // hooks may be files of the branch
		cmd.Env = append(cmd.Environ(), "GIT_TERMINAL_PROMPT=0")
		cmd.WaitDelay = time.Second // ssh outlives a Git that is killed
	} else { // a partial clone would fetch the objects that it lacks
		cmd.Env = append(cmd.Environ(), "GIT_NO_LAZY_FETCH=1", "GIT_ALLOW_PROTOCOL=")
	}
	var stderr bytes.Buffer
	cmd.Stdin = stdin
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		message := Shorten(strings.Join(strings.Fields(stderr.String()), " "))
		return nil, cmp.Or(ctx.Err(), fmt.Errorf("git %s: %w: %s", args[0], err, message))
	}
	return out, nil
}

// findRepository returns the nearest directory from dir upwards that has a .git, which no commit can contain. prefix is
// the path from there to dir, and is empty or ends in a slash.
func findRepository(dir string) (top, prefix string, err error) {
	if top, err = filepath.Abs(dir); err != nil {
		return "", "", err
	}
	if top, err = filepath.EvalSymlinks(top); err != nil {
		return "", "", err
	}
	for {
		if _, err := os.Lstat(filepath.Join(top, ".git")); err == nil {
			return top, prefix, nil
		}
		if top == filepath.Dir(top) {
			return "", "", errNoRepository
		}
		prefix = filepath.Base(top) + "/" + prefix
		top = filepath.Dir(top)
	}
}

// gitFile is a file of a commit.
type gitFile struct {
	name, object string
	size         int
}

// At returns the directory as it is in a Git revision. The result is only for comparisons. It lacks the files that
// could not be used, such as links, because the current directory may be their repair.
func (d *Directory) At(ctx context.Context, revision string) (_ *Directory, err error) {
	old := newDirectory(d.config)
	old.files, err = readRevision(ctx, d.Path(""), revision, func(name string) bool { return isRead(name) && !isHidden(name) })
	if err != nil {
		return nil, err
	}
	_ = old.parse() // what cannot be parsed is shown as new
	return old, nil
}

// readRevision returns the content of the files of [listRevision], by name.
func readRevision(ctx context.Context, dir, revision string, selects func(name string) bool) (map[string][]byte, error) {
	files, err := listRevision(ctx, dir, revision, selects)
	if err != nil {
		return nil, api.UsageError(fmt.Errorf("read revision %.64q: %w", revision, err))
	}
	var objects bytes.Buffer
	for _, f := range files {
		objects.WriteString(f.object + "\n")
	}
	out, err := git(ctx, dir, &objects, "cat-file", "--batch", "--buffer")
	if err != nil {
		return nil, err
	}
	texts := map[string][]byte{}
	for _, f := range files {
		content, found := bytes.CutPrefix(out, fmt.Appendf(nil, "%s blob %d\n", f.object, f.size))
		if !found || len(content) <= f.size {
			return nil, fmt.Errorf("read revision %.64q: the clone lacks the content of %q", revision, f.name)
		}
		texts[f.name] = content[:f.size]
		out = content[f.size+1:]
	}
	return texts, nil
}

// listRevision returns the selected regular files of the fleet directory in a revision.
func listRevision(ctx context.Context, dir, revision string, selects func(name string) bool) (files []gitFile, _ error) {
	_, prefix, err := findRepository(dir)
	if err != nil {
		return nil, err
	}
	out, err := git(ctx, dir, nil, "ls-tree", "-r", "-z", "--long", "--end-of-options", revision, cmp.Or(prefix, "."))
	if err != nil {
		return nil, err
	}
	for entry := range strings.SplitSeq(string(out), "\x00") {
		attributes, name, _ := strings.Cut(entry, "\t")
		f := gitFile{name: strings.TrimPrefix(name, prefix)}
		isRegular := strings.HasPrefix(attributes, "100")
		if !isRegular || !selects(f.name) {
			continue
		}
		if _, err := fmt.Sscanf(attributes, "%o blob %s %d", new(int), &f.object, &f.size); err != nil {
			return nil, fmt.Errorf("the clone lacks the content of %q", f.name)
		}
		files = append(files, f)
	}
	return slices.DeleteFunc(files, func(f gitFile) bool { return f.size > client.MaxFileSize }), nil
}
