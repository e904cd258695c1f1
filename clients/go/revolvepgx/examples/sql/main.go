// This service looks up orders through database/sql.
package main

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"os/signal"
	"syscall"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	revolve "revolve.invalid/client"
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

	db := watcher.OpenDB(credential, func(secret revolve.Secret, dial revolve.DialFunc) (driver.Connector, error) {
		config, err := pgx.ParseConfig(secret.URL("postgres"))
		if err != nil {
			return nil, err
		}
		config.User, config.Password, config.DialFunc = secret.Username, secret.Password.Reveal(), dial
		return stdlib.GetConnector(*config), nil
	})
	db.SetMaxOpenConns(8)
	db.SetMaxIdleConns(8)
	defer db.Close()

	http.HandleFunc("GET /orders/{id}", func(w http.ResponseWriter, r *http.Request) {
		var status string
		row := db.QueryRowContext(r.Context(), "SELECT status FROM orders WHERE id = $1", r.PathValue("id"))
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
