// Inserts rows with node-postgres, and once more while it shuts down. Any error ends it. See ../sidecar_test.ts.
const process = require("node:process");
const { setTimeout } = require("node:timers/promises");
const { Pool } = require("pg");

/** Longer than the router's drain, so that the last row needs a router that was stopped after the application. */
const SHUTDOWN_MS = 6000;
const config = { connectionString: process.env.DATABASE_URL };
let isStopping = false;
process.on("SIGTERM", () => isStopping = true);

const pool = new Pool(config);
pool.query("create table if not exists writes (stage text)").then(async () => {
  while (!isStopping) {
    const { rows } = await pool.query("insert into writes values ('running') returning host(inet_server_addr())");
    process.stdout.write(`ok ${rows[0].host}\n`);
    await setTimeout(200);
  }
  await pool.end();

  await setTimeout(SHUTDOWN_MS);
  await new Pool({ ...config, allowExitOnIdle: true }).query("insert into writes values ('stopping')");
}).catch((error) => {
  process.stdout.write(`error ${error.message}\n`);
  process.exit(1);
});
