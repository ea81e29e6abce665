// Package readme builds the programs of the client's README outside the checkout, and runs its test.
package readme

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// withReceipt wraps the lines of the README, which the tests of receipts don't run.
const withReceipt = `package main
import ("database/sql"; "fmt"; "net/http"; "onceward")
func withReceipt(client *onceward.Client, db *sql.DB, mux *http.ServeMux) {
%s}`

// withLibraries matches the sections whose programs need libraries. The tests of receipts run those.
var withLibraries = regexp.MustCompile(`(?s)\n## Gin and Echo\n.*?\n## Calls`)

func TestTheReadmeWorks(t *testing.T) {
	checkout, _ := filepath.Abs("../../../..")
	readme, err := os.ReadFile(checkout + "/clients/go/README.md")
	if err != nil {
		t.Fatal(err)
	}
	project, script := t.TempDir(), "go mod init shop\n"
	readme = withLibraries.ReplaceAll(readme, []byte("\n## Calls"))
	for _, block := range regexp.MustCompile("(?s)```(go|sh) ?(\\S*)\n(.*?)```").FindAllStringSubmatch(string(readme), -1) {
		name, code := block[2], block[3]
		if block[1] == "sh" {
			script += strings.ReplaceAll(code, "path/to/checkout", "'"+checkout+"'")
			continue
		} else if name == "" {
			name, code = "receipt.go", fmt.Sprintf(withReceipt, code)
		}
		if err := os.WriteFile(filepath.Join(project, name), []byte(code), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	shell := exec.Command("sh", "-ec", script+"go mod tidy\ngo vet\ngo doc onceward Once\ngo test -v")
	// Outside the workspace, the client has only the standard library.
	shell.Dir, shell.Env = project, append(os.Environ(), "GOWORK=off")
	if output, err := shell.CombinedOutput(); err != nil || !strings.Contains(string(output), "--- PASS: TestARetryPaysOnce") {
		t.Errorf("%v: %s", err, output)
	}
}
