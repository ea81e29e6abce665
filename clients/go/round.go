package onceward

import (
	"cmp"
	"context"
	"errors"
	"slices"
)

// errOvertaken ends a round whose events another process is sending, too.
var errOvertaken = errors.New("onceward: another process sends the same events")

// A round sends the committed events of one table, each account's in their order. It takes no lock, so a frozen process holds
// nobody up.
type round struct {
	client *Client
	table  table
	// mayYield lets the round end with errOvertaken.
	mayYield bool

	published int
	// left says why the cluster has taken only a part of a page. The other accounts' events go on.
	left error
}

// run returns an error if it has left an event that is not refused.
func (r *round) run(ctx context.Context) error {
	// A full page may hide later events of its last account, which the next pass gets. If that pass ends its pages with the
	// same rows, those are stuck.
	for before := []string(nil); ; {
		ends, err := r.pass(ctx)
		if err != nil || len(ends) == 0 || slices.Equal(ends, before) {
			return cmp.Or(err, r.left)
		}
		before = ends
	}
}

// pass gives each account one turn, and returns the last key of each full page.
func (r *round) pass(ctx context.Context) (ends []string, err error) {
	r.left = nil
	for after := ""; ; {
		last, err := r.sendPage(ctx, after)
		if err != nil || last == nil {
			return ends, err
		}
		after, ends = last[0], append(ends, last[1])
	}
}

// sendPage sends the oldest events of the accounts after this one. It returns the last row if the page was full.
func (r *round) sendPage(ctx context.Context, after string) (last []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, r.client.deadline+sweepTimeout)
	defer cancel()
	rows, err := r.table.query(ctx, listEvents, after)
	if err != nil {
		return nil, err
	}
	var posted []*message
	messages, size := make([]*message, len(rows)), 0
	for index, row := range rows {
		size += len(row[2])
		if found, err := messagesIn(row[0], row[2]); len(found) == 1 {
			messages[index], posted = found[0], append(posted, found[0])
		} else {
			messages[index] = &message{refusal: cmp.Or(err, errors.New("its row must have a list of one message"))}
		}
	}
	failure := r.client.postMessages(ctx, posted)
	if err := r.record(ctx, rows, messages); err != nil {
		return nil, err
	} else if failure != nil && !errors.Is(failure, errMessageLeft) {
		return nil, failure
	}
	if r.left = cmp.Or(r.left, failure); len(rows) == pageRowsMax || size >= pageBytesMax {
		last = rows[len(rows)-1]
	}
	return last, nil
}

// record deletes the rows of published messages, and takes those of refused ones out of their accounts' order.
func (r *round) record(ctx context.Context, rows [][]string, messages []*message) error {
	var published, refused [][]string
	for index, row := range rows {
		if messages[index].isPublished {
			published = append(published, row[:2])
		} else if refusal := messages[index].refusal; refusal != nil {
			refused = append(refused, row[:2])
			r.client.logRefusal(ctx, row[0], row[1], refusal)
		}
	}
	r.published += len(published)
	deleted, err := r.change(ctx, deleteEvents, published)
	if err == nil {
		_, err = r.change(ctx, refuseEvents, refused)
	}
	if err == nil && r.mayYield && 2*(len(published)-deleted) > len(rows) {
		return errOvertaken
	}
	return err
}

func (r *round) change(ctx context.Context, statement string, pairs [][]string) (int, error) {
	if len(pairs) == 0 {
		return 0, nil
	}
	encoded, _ := marshal(pairs)
	count, err := r.table.exec(ctx, statement, string(encoded))
	return int(count), err
}
