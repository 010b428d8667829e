// Inserts rows with node-postgres, postgres.js or a pg-boss worker, and prints each outcome. See ../drivers_test.ts.
const { argv, stdout } = require("node:process");
const { setTimeout } = require("node:timers/promises");

const [name, url] = argv.slice(2);
const INSERT = "insert into writes values ($1)";
const report = (error) => stdout.write(`error ${error.message}\n`);

const DRIVERS = {
  "node-postgres": () => {
    const { Pool } = require("pg");
    const pool = new Pool({ connectionString: url }).on("error", report);
    return () => pool.query(INSERT, [name]);
  },
  "postgres.js": () => {
    const sql = require("postgres").default(url);
    return () => sql`insert into writes values (${name})`;
  },
  "pg-boss": async () => {
    const { PgBoss } = require("pg-boss");
    const boss = await new PgBoss(url).on("error", report).start();
    await boss.createQueue("writes");
    return async () => {
      await boss.send("writes", {});
      const [job] = await boss.fetch("writes");
      await boss.getDb().executeSql(INSERT, [name]);
      await boss.complete("writes", job.id);
    };
  },
};

Promise.resolve(DRIVERS[name]()).then(async (write) => {
  while (true) {
    await write().then(() => stdout.write("ok\n"), report);
    await setTimeout(200);
  }
}).catch(report);
