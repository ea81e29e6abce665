package onceward

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

func TestTheStatementsAreThoseOfTheManual(t *testing.T) {
	page, err := os.ReadFile("../../docs/internals/receipts.md")
	if err != nil {
		t.Fatal(err)
	}
	words := func(text string) string { return strings.Join(strings.Fields(text), " ") }
	insertEvent := insertInto + "VALUES " + fmt.Sprintf(eventRow, 1, 2, 3)
	for _, statement := range []string{createTable, takeReceipt, readReceipt, openGuard, storeReceipt, insertEvent, markSent, listUnsent, deleteExpired} {
		if !strings.Contains(words(string(page)), "```sql "+words(statement)+" ```") {
			t.Errorf("the manual lacks: %s", statement)
		}
	}
}
