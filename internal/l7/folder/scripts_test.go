package folder

import "testing"

func TestScriptsAndTheirCopiesAreRecognised(t *testing.T) {
	for want, names := range map[bool][]string{
		true: {"index.php", "a/SETUP.PHP", "a.php5", "a.php~", "#a.php#", "a.php.bak", "a.php_old", "a.php.2026-01-01", "a.php.txt",
			"a.php.gz", "wp-config.old", "form.cgi", "login.jsp", "config.inc"},
		false: {"a.css", "i18n.pl.js", "index.pl.html", "firmware.fw2", "php", "a.php/b", "a.phpx", "a.tar.gz", "notes.txt"},
	} {
		for _, name := range names {
			if isScript(name) != want {
				t.Errorf("%s: want %v", name, want)
			}
		}
	}
}
