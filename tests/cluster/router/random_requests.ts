// Generates the requests of differential_test.ts. A request is a series of messages of PostgreSQL's protocol, as text
// with one character for each byte. It need not be valid: an error must be the same through a router, too.

import { present, type Random, randomBelow } from "../../../base/mod.ts";
import { encodeRawMessage, encodeValues, rawInteger, type RawText } from "../../../pg/protocol/mod.ts";

/** Returns one of the choices. One that is listed twice is twice as likely. */
export function pick<T>(random: Random, choices: readonly T[]): T {
  return present(choices[randomBelow(random, choices.length)], "a choice");
}

/** Returns true with the given probability. */
export function chance(random: Random, probability: number): boolean {
  return random.next() < probability;
}

/** Returns at least one generated value, and at most `max`. */
export function generateUpTo<T>(random: Random, max: number, generate: () => T): T[] {
  return Array.from({ length: 1 + randomBelow(random, max) }, generate);
}

// The frontend messages, by their names in PostgreSQL's documentation. All use the unnamed portal.

/** The name of the unnamed statement. */
export const UNNAMED = "";
export const SYNC: RawText = encodeRawMessage("S");
export const FLUSH: RawText = encodeRawMessage("H");
const DESCRIBE_PORTAL = encodeRawMessage("D", "P\0");
const COPY_DONE = encodeRawMessage("c");
const COPY_FAIL = encodeRawMessage("f", "given up\0");
const FORMAT = { text: 0, binary: 1 };
/** The row limit of an Execute that has none. */
const ALL_ROWS = 0;

export const query = (sql: string): RawText => encodeRawMessage("Q", `${sql}\0`);
export const parse = (name: string, sql: string): RawText => encodeRawMessage("P", `${name}\0${sql}\0\0\0`);
export const describe = (name: string): RawText => encodeRawMessage("D", `S${name}\0`);
export const close = (name: string): RawText => encodeRawMessage("C", `S${name}\0`);
const execute = (maxRows: number): RawText => encodeRawMessage("E", `\0${rawInteger(maxRows)}`);
const copyData = (row: string): RawText => encodeRawMessage("d", row);
const bind = (name: string, values: string[], resultFormat: number): RawText =>
  encodeRawMessage("B", `\0${name}\0\0\0${encodeValues(values)}\0\x01${rawInteger(resultFormat, 2)}`);

/** Runs SQL without parameters as the unnamed statement. A Sync must follow. */
export function runUnnamed(sql: string): RawText {
  return parse(UNNAMED, sql) + bind(UNNAMED, [], FORMAT.text) + DESCRIBE_PORTAL + execute(ALL_ROWS);
}

/** Statements use few IDs, so that they often meet each other's rows in the table `log`. */
const ID_RANGE = 60;
/** The session's settings. They are written into `log`, so that the table shows if a move has lost one. */
const SETTINGS = `concat_ws('|', current_setting('app.a', true), current_setting('app.b', true),
  current_setting('work_mem'), current_setting('TimeZone'))`;
const U_UMLAUT_IN_UTF8 = "\xc3\xbc";

const STABLE_NAMES = ["s0", "s1", "s2"];
/** Statements with one parameter, which no schema change affects. */
export const STABLE_SQL: readonly string[] = [
  `insert into log values ($1, ${SETTINGS}) returning *`,
  "delete from log where id = $1",
  "select * from log where id > $1 order by id limit 5",
  // It fails in Execute with any plan. A constant would fail in Bind, until the backend has chosen a generic plan.
  "select 60 / ($1::int % n) from generate_series(5, 6) as n",
];

function randomSql(random: Random): string {
  const n = randomBelow(random, ID_RANGE);
  const setting = pick(random, ["app.a", "app.b"]);
  const statement = pick(random, STABLE_NAMES);
  const common = [
    `insert into log values (${n}, ${SETTINGS})`,
    `update log set note = ${SETTINGS} where id % 7 = ${n % 7}`,
    `delete from log where id % 9 = ${n % 9}`,
    `select ${SETTINGS}, current_setting('${setting}', true) is null`,
    `set ${pick(random, ["", "local "])}${setting} = '${pick(random, ["", `v${n}`, U_UMLAUT_IN_UTF8])}'`,
    // Half of these last for one transaction only.
    `select set_config('${setting}', 'c${n}', ${n % 2 === 0})`,
    `set work_mem = '${n + 1}MB'`,
    `execute ${statement} (${n})`,
    pick(random, ["begin", "begin isolation level repeatable read"]),
    pick(random, ["commit", "commit", "rollback"]),
    pick(random, ["close all", "discard temp"]),
  ];
  const rare = [
    `set timezone = '${pick(random, ["Asia/Tokyo", "UTC"])}'`,
    `reset ${pick(random, [setting, "all"])}`,
    `deallocate ${statement}`,
    "select name from pg_prepared_statements order by 1",
    pick(random, ["savepoint p", "rollback to p"]),
    // A runtime error, a syntax error, and an empty query.
    pick(random, ["select 1 / 0", "selec", ""]),
    "copy (select * from log order by id) to stdout",
    `select repeat('x', ${n * 500}) from generate_series(1, 4)`,
    // An open cursor or a temporary table keeps a session from moving.
    pick(random, ["declare c cursor with hold for select generate_series(1, 9)", "fetch 2 from c"]),
    pick(random, [`create temp table scratch as select ${n}`, "table scratch", "table scratch"]),
  ];
  return pick(random, chance(random, 0.75) ? common : rare);
}

/** Binds a statement with one parameter, perhaps describes the portal, and executes it once or twice. */
export function randomBindAndExecute(random: Random, name: string): RawText {
  const executes = generateUpTo(random, 2, () => execute(pick(random, [ALL_ROWS, 1, 2])));
  const id = randomBelow(random, ID_RANGE);
  const resultFormat = pick(random, [FORMAT.text, FORMAT.binary]);
  return bind(name, [`${id}`], resultFormat) + pick(random, ["", DESCRIBE_PORTAL]) + executes.join("");
}

function randomExtendedMessages(random: Random): RawText {
  const name = pick(random, STABLE_NAMES);
  return pick(random, [
    runUnnamed(randomSql(random)),
    parse(UNNAMED, pick(random, STABLE_SQL)) + randomBindAndExecute(random, UNNAMED),
    close(name) + parse(name, pick(random, STABLE_SQL)),
    randomBindAndExecute(random, name),
    randomBindAndExecute(random, name),
    pick(random, [describe(name), describe(name), close(name), FLUSH]),
  ]);
}

/** The rows of a `COPY log FROM STDIN`, and its end. */
export function randomCopyData(random: Random): RawText {
  const rows = generateUpTo(random, 3, () => copyData(`${randomBelow(random, 200)}\tcopied\n`));
  return rows.join("") + (chance(random, 0.8) ? COPY_DONE : COPY_FAIL);
}

/** Returns a request that gets exactly one ReadyForQuery, and commits once at most. */
export function randomRequest(random: Random): RawText {
  const roll = random.next();
  if (roll < 0.4) return query(randomSql(random));
  if (roll < 0.5) return runUnnamed(randomSql(random)) + SYNC;
  if (roll < 0.55) return query(`prepare ${pick(random, STABLE_NAMES)} (int) as ${pick(random, STABLE_SQL)}`);
  if (roll < 0.6) return query("copy log from stdin") + randomCopyData(random);
  if (roll < 0.65) return query(`set app.b = 'm'; ${randomSql(random)}`);
  return generateUpTo(random, 3, () => randomExtendedMessages(random)).join("") + SYNC;
}
