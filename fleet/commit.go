package fleet

import (
	"context"
	"slices"
	"strings"

	"github.com/muster-edge/muster/api"
)

// Commit commits the fleet's files, and reports whether any had changed. It adds no other file, such as a private key
// that was left in the directory, and leaves whatever else is staged. Git runs the user's hooks and filters, so call it
// only for a directory that an admin has chosen to apply.
func (d *Directory) Commit(ctx context.Context, message string) (bool, error) {
	names, err := d.uncommittedFiles(ctx)
	if err != nil || len(names) == 0 {
		return false, err
	}
	for _, name := range []string{sopsRulesFile, alertsFile, keepSitesFile} {
		if _, err := d.config.ReadFile(name); err == nil {
			names = append(names, name)
		}
	}
	return true, d.commitFiles(ctx, message, names)
}

// CommitRecords is like [Directory.Commit], but only for the files that Muster writes.
func (d *Directory) CommitRecords(ctx context.Context, message string) (bool, error) {
	names, err := d.uncommittedFiles(ctx)
	names = slices.DeleteFunc(names, isHandEdited)
	if err != nil || len(names) == 0 {
		return false, err
	}
	return true, d.commitFiles(ctx, message, names)
}

func (d *Directory) uncommittedFiles(ctx context.Context) ([]string, error) {
	commit, err := git(ctx, d.Path(""), nil, "rev-list", "--ignore-missing", "--max-count=1", "HEAD", "--")
	head := newDirectory(d.config) // as after `git init`
	if len(commit) > 0 {
		head, err = d.At(ctx, "HEAD")
	}
	if err != nil {
		return nil, err
	}
	return d.changedSince(head), nil
}

func (d *Directory) commitFiles(ctx context.Context, message string, names []string) error {
	dir := d.Path("")
	_, prefix, err := findRepository(dir)
	if err != nil {
		return err
	}
	paths := prefix + strings.Join(names, "\x00"+prefix)
	// Unlike `git add`, this accepts a file whose removal is staged.
	if _, err := git(ctx, dir, strings.NewReader(paths), "update-index", "--add", "--remove", "-z", "--stdin"); err != nil {
		return err
	}
	_, err = git(ctx, dir, strings.NewReader(paths),
		"commit", "--message="+message, "--pathspec-from-file=-", "--pathspec-file-nul")
	return err
}

// Commit commits the directory's files. It fails unless the commit has exactly the files that the preview showed.
func (p *Plan) Commit(ctx context.Context, message string) (committed bool, err error) {
	if committed, err = p.Directory.Commit(ctx, message); err != nil {
		return false, err
	}
	if p.Checkout, err = p.Directory.Checkout(ctx); err != nil {
		return false, err
	}
	if edited := p.Checkout.Uncommitted; len(edited) > 0 {
		return false, exit(api.ExitRefused, "these files have changed since the preview: "+JoinNames(edited))
	}
	return committed, nil
}
