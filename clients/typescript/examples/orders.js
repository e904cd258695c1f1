// orders.js
import { createServer } from "node:http";
import { connect } from "revolve-client/node";
import { createPool } from "revolve-client/pg";

const credential = process.env.REVOLVE_CREDENTIAL ?? "orders-db";
const watcher = await connect().watch([credential]);
const { host, port, dbname } = watcher.secret(credential).connection;
const pool = createPool(watcher, credential, { connectionString: `postgresql://${host}:${port}/${dbname}` });
// Without a listener, Node.js exits when the database closes an idle connection.
pool.on("error", (error) => console.error("an idle connection was closed:", error.message));

const server = createServer(async (request, response) => {
  try {
    const { rows } = await pool.query("SELECT status FROM orders WHERE id = $1", [request.url?.split("/").at(-1)]);
    response.end(rows[0]?.status);
  } catch (error) {
    console.error(error);
    response.writeHead(503).end();
  }
}).listen(Number(process.env.PORT ?? 8080), "127.0.0.1");

process.once("SIGTERM", () => {
  server.close(async () => {
    await pool.end();
    await watcher.close();
  });
});
