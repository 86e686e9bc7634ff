package folder

import (
	"path"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/config"
)

// A document root holds both static files and the scripts that its web server runs. Their source has passwords, so a
// folder beside a pool leaves them, and the copies that editors and operators make of them, to that pool.

var (
	scriptExtensions = []string{
		"php", "phps", "pht", "phtm", "phtml", "phar", "inc", "module", "install", "theme", "engine", "cgi", "fcgi", "pl", "pm", "py", "pyc",
		"rb", "erb", "lua", "wsgi", "jsp", "jspx", "jspf", "asp", "aspx", "asa", "asax", "ascx", "ashx", "asmx", "cshtml", "vbhtml", "cfm",
		"cfc", "shtml", "shtm",
	}
	backupExtensions = []string{"bak", "backup", "bkp", "old", "orig", "rej", "sav", "save", "swo", "swp", "tmp"}
	// wrapperExtensions are known types under which a copy of a script still shows its source.
	wrapperExtensions = []string{"txt", "7z", "bz2", "gz", "tar", "tgz", "xz", "zip", "zst"}
)

// isScript reports whether a name is that of a script, or of a copy such as config.php.bak, config.php~ or config.old.
func isScript(name string) bool {
	base := path.Base(name)
	last := strings.TrimPrefix(path.Ext(base), ".")
	if config.MediaType(base) != "" && !containsFold(wrapperExtensions, last) {
		return false // such as i18n.pl.js
	}
	if containsFold(backupExtensions, last) {
		return true
	}
	_, extensions, _ := strings.Cut(base, ".")
	for extension := range strings.SplitSeq(extensions, ".") {
		// Compare only the leading letters, to cover php5, php~, php_old and the like.
		if end := strings.IndexFunc(extension, func(c rune) bool { return c|0x20 < 'a' || c|0x20 > 'z' }); end >= 0 {
			extension = extension[:end]
		}
		if containsFold(scriptExtensions, extension) {
			return true
		}
	}
	return false
}

func containsFold(list []string, text string) bool {
	return slices.ContainsFunc(list, func(one string) bool { return strings.EqualFold(one, text) })
}
