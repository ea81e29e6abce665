// Kiosk takes payments with only the required options.
package main

import (
	"log"
	"net/http"
	"os"
	"strings"

	"onceward"
)

func main() {
	client, err := onceward.New(onceward.Config{Nodes: strings.Fields(os.Getenv("ONCEWARD_NODES")), Token: os.Getenv("TOKEN")})
	if err != nil {
		log.Fatal(err)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("POST /payments", pay)
	options := onceward.IdempotencyOptions{Account: func(r *http.Request) string { return r.Header.Get("x-user") }}
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), client.Idempotency(options)(mux)))
}

func pay(w http.ResponseWriter, r *http.Request) {
	order := r.URL.Query().Get("order")
	charged, err := http.Get(os.Getenv("BANK") + "/" + order)
	if err != nil {
		panic(err)
	}
	defer charged.Body.Close()
	if err := onceward.AttemptOf(r.Context()).Publish("paid", map[string]string{"order": order}); err != nil {
		panic(err)
	}
	w.WriteHeader(http.StatusCreated)
}
