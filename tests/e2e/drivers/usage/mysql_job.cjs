// Checks its connection as pools do, and then runs a prepared statement three times. Arguments: MODULES PORT STATEMENT.
const [modules, port, statement] = process.argv.slice(2);
const mysql = require(`${modules}/mysql2/promise`);

async function main() {
  const { DB_USER: user, DB_PASSWORD: password } = process.env;
  const options = { host: "127.0.0.1", port: Number(port), user, password, allowPublicKeyRetrieval: true };
  const db = await mysql.createConnection(options);
  await db.query("SELECT @@version_comment");
  await db.query("SELECT 1");
  for (const id of [1, 2, 3]) {
    await db.execute(statement, [id]);
  }
  await db.end();
}

main();
