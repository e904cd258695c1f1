// This service looks up orders in PostgreSQL.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"os/signal"
	"syscall"

	"github.com/jackc/pgx/v5/pgxpool"
	revolve "revolve.invalid/client"
	"revolve.invalid/client/revolvepgx"
)

func main() {
	if err := run(os.Getenv("REVOLVE_CREDENTIAL")); err != nil {
		log.Fatal(err)
	}
}

func run(credential string) (err error) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	client, err := revolve.NewClient(revolve.Options{})
	if err != nil {
		return err
	}
	watcher, err := client.Watch(ctx, revolve.WatchOptions{Credentials: []string{credential}})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, watcher.Close()) }()

	// The database's address can also come from your own configuration.
	secret, err := client.Secret(ctx, credential)
	if err != nil {
		return err
	}
	config, err := pgxpool.ParseConfig(secret.URL("postgres") + "?pool_max_conns=8")
	if err != nil {
		return err
	}
	db, err := revolvepgx.NewPool(ctx, watcher, credential, config)
	if err != nil {
		return err
	}
	defer db.Close()

	http.HandleFunc("GET /orders/{id}", func(w http.ResponseWriter, r *http.Request) {
		var status string
		row := db.QueryRow(r.Context(), "SELECT status FROM orders WHERE id = $1", r.PathValue("id"))
		if err := row.Scan(&status); err != nil {
			log.Print(err)
			http.Error(w, "the query failed", http.StatusInternalServerError)
			return
		}
		fmt.Fprintln(w, status)
	})
	server, failed := &http.Server{Addr: "127.0.0.1:" + os.Getenv("PORT")}, make(chan error, 1)
	go func() { failed <- server.ListenAndServe() }()
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
		return server.Shutdown(context.Background())
	}
}
