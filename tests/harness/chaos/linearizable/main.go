// Checks that a history is linearizable. It reads one operation in JSON from each line of its
// input, as tests/harness/chaos/checker.py writes them, and prints a verdict for each object: Ok, Illegal,
// or Unknown when the time was not enough. The search itself is porcupine's.
package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/anishathalye/porcupine"
)

const (
	accounts = 8
	timeout  = 2 * time.Minute // for each object
)

// operation is a write if Value is not 0, and otherwise a read.
type operation struct {
	Object       string
	Client       int
	Begun, Ended int64

	Value, Source, Target, Amount, Position int64

	Count    int64
	Values   *[]int64
	Balances *[]int64

	digest uint64 // of Values
}

// state is an object after some writes: their number, a digest of them in their order, and what
// the accounts have.
type state struct {
	count    int64
	digest   uint64
	balances [accounts]int64
}

// with is FNV-1a over the values.
func with(digest uint64, value int64) uint64 {
	for shift := 0; shift < 64; shift += 8 {
		digest = (digest ^ uint64(value>>shift)&0xff) * 1099511628211
	}
	return digest
}

const empty uint64 = 14695981039346656037

func step(before, input, _ interface{}) (bool, interface{}) {
	now, did := before.(state), input.(*operation)
	if did.Value == 0 {
		fits := did.Count == now.count && (did.Values == nil || did.digest == now.digest)
		if did.Balances != nil {
			for account, has := range *did.Balances {
				fits = fits && has == now.balances[account]
			}
		}
		return fits, now
	}
	now.count++
	now.digest = with(now.digest, did.Value)
	now.balances[did.Source] -= did.Amount
	now.balances[did.Target] += did.Amount
	return did.Position == 0 || did.Position == now.count, now
}

var model = porcupine.Model{
	Init: func() interface{} { return state{digest: empty} },
	Step: step,
	Hash: func(one interface{}) uint64 { return one.(state).digest },
}

func main() {
	objects := map[string][]porcupine.Operation{}
	input := json.NewDecoder(bufio.NewReader(os.Stdin))
	for input.More() {
		did := &operation{digest: empty}
		if err := input.Decode(did); err != nil {
			log.Fatal(err)
		}
		if did.Values != nil {
			for _, value := range *did.Values {
				did.digest = with(did.digest, value)
			}
			did.Count = int64(len(*did.Values))
		}
		objects[did.Object] = append(objects[did.Object], porcupine.Operation{
			ClientId: did.Client, Input: did, Call: did.Begun, Return: did.Ended,
		})
	}
	for name, history := range objects {
		fmt.Printf("%s\t%s\n", porcupine.CheckOperationsTimeout(model, history, timeout), name)
	}
}
