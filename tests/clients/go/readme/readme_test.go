// Package readme builds the programs of the client's README outside the checkout, and runs its test.
package readme

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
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

// freePorts returns the first of the four ports that one node takes. Ports from 20000 on belong to other tests.
func freePorts() string {
	for {
		first, free := 10_000+rand.N(9_000), 0
		for port := first; port <= first+300; port += 100 {
			if listener, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port)); err == nil {
				listener.Close()
				free++
			}
		}
		if free == 4 {
			return fmt.Sprint(first)
		}
	}
}

func TestTheReadmeWorks(t *testing.T) {
	checkout, _ := filepath.Abs("../../../..")
	readme, err := os.ReadFile(checkout + "/clients/go/README.md")
	if err != nil {
		t.Fatal(err)
	}
	project, script := t.TempDir(), "go mod init shop\n"
	for _, block := range regexp.MustCompile("(?s)```(go|sh) ?(\\S*)\n(.*?)```").FindAllStringSubmatch(string(readme), -1) {
		name, code := block[2], strings.ReplaceAll(block[3], "14001", freePorts())
		if block[1] == "sh" {
			script += strings.ReplaceAll(code, "path/to/checkout", "'"+checkout+"'")
			continue
		} else if name == "echo.go" {
			continue
		} else if name == "" {
			name, code = "receipt.go", fmt.Sprintf(withReceipt, code)
		}
		if err := os.WriteFile(filepath.Join(project, name), []byte(code), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	shell := exec.Command("sh", "-ec", script+"go mod tidy\ngo vet\ngo doc onceward Once\ngo test -v")
	shell.Dir = project
	if output, err := shell.CombinedOutput(); err != nil || !strings.Contains(string(output), "--- PASS: TestARetryPaysOnce") {
		t.Errorf("%v: %s", err, output)
	}
}

// Debian's packages of Echo and Gin lack the modules that their go.mod names, so this builds with GOPATH.
func TestTheFrameworksWork(t *testing.T) {
	gopath := t.TempDir()
	readme, _ := os.ReadFile("../../../../clients/go/README.md")
	adapter := regexp.MustCompile("(?s)```go echo.go\n(.*?)```").FindSubmatch(readme)[1]
	project, imports := gopath+"/src/shop", `package main; import ("net/http"; "github.com/labstack/echo/v4");`
	if err := errors.Join(
		exec.Command("mkdir", gopath+"/src").Run(),
		exec.Command("cp", "-R", "../../../../clients/go", gopath+"/src/onceward").Run(),
		exec.Command("cp", "-R", "testdata", project).Run(),
		// With this file, imports may end in /v4.
		os.WriteFile(project+"/go.mod", []byte("module shop"), 0o600),
		os.WriteFile(project+"/echo.go", append([]byte(imports), adapter...), 0o600),
	); err != nil {
		t.Fatal(err)
	}
	test := exec.Command("go", "test", "-vet=off", "-gcflags=onceward/...=-lang=go1.22", "-tags=nomsgpack")
	test.Dir, test.Env = project, append(os.Environ(), "GO111MODULE=off", "GOPATH="+gopath+":/usr/share/gocode", "PWD="+project)
	if output, err := test.CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, output)
	}
}
