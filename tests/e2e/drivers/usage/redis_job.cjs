// Reads one key with ioredis in its default settings. Arguments: MODULES PORT KEY.
const [modules, port, key] = process.argv.slice(2);
const Redis = require(`${modules}/ioredis`);

const { DB_USER: username, DB_PASSWORD: password } = process.env;
const redis = new Redis({ host: "127.0.0.1", port: Number(port), username, password, connectionName: "job" });
redis
  .get(key)
  .then(console.log, (error) => console.log(error.message))
  .finally(() => redis.disconnect());
