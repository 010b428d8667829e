/**
 * The allowed imports of each top-level folder. Imports within a folder, of packages and of built-ins are not
 * restricted here. Every top-level folder must be listed. A `_test.ts` file may also import what is not shipped.
 */
export const ARROWS: ReadonlyMap<string, readonly string[]> = new Map([
  ["main.ts", ["cli"]],
  ["cli", ["server", "base"]],
  ["server", ["raft", "pg", "base"]],
  ["raft", ["base"]],
  ["pg", ["base"]],
  ["base", []],
  ["std", []],
  ["deploy", ["cli", "server", "base"]],
  ["tests", ["cli", "server", "raft", "pg", "base", "deploy", "examples"]],
  ["examples", ["server", "raft", "pg", "base"]],
]);

/** The depth limit for imports from another top-level folder: `raft/mod.ts` and `raft/core/mod.ts`, nothing deeper. */
export const MAX_DOOR_DEPTH = 2;

/** The folder of the test kits. It mirrors the product: the kits for `raft/core` are in `tests/kits/raft/core`. */
export const KITS_FOLDER = "tests/kits";

/** Folders that may import past a `mod.ts`: kits build internal state, and the fuzzer calls internal decoders. */
export const PAST_DOORS: readonly string[] = [KITS_FOLDER, "tests/fuzz"];

/** Folders without I/O, clock, randomness and promises: the simulator relies on it. */
export const PURE_FOLDERS: readonly string[] = [
  "raft/core",
  "pg/policy",
  "pg/cluster",
];

/** The other folders that a pure folder may import. */
export const PURE_MAY_IMPORT: readonly string[] = ["base"];

/** Code that is forbidden in pure folders. Comments and strings are ignored. */
export const IMPURE_WORDS: ReadonlyMap<string, RegExp> = new Map([
  ["Date.now", /\bDate\.now\b/],
  ["performance.", /\bperformance\./],
  ["Math.random", /\bMath\.random\b/],
  ["setTimeout", /\bsetTimeout\b/],
  ["setInterval", /\bsetInterval\b/],
  ["fetch(", /\bfetch\(/],
  ["Deno.", /\bDeno\./],
  ["async", /\basync\s/],
  ["await", /\bawait\s/],
  ["Promise", /\bPromise\b/],
  ["crypto.", /\bcrypto\./],
]);

/**
 * The only folder that performs privileged operations. All other code runs as the database user, and never changes a
 * file's owner or switches users: that user could plant a symlink for root to follow.
 */
export const ROOTS_FOLDER = "server/os_user";

/**
 * The code that runs before the process drops root privileges. `secret_file.ts` is exempt: it reads the configuration
 * through {@linkcode ROOTS_FOLDER}, and secrets only later.
 */
export const RUNS_AS_ROOT =
  /^(?:cli\/(?:main|serve|recover|restore|local_commands|node_flags|init\/\w+|ramd\/(?:ramd|config))|server\/init\/(?:checks|settings)|server\/node\/drop_root|server\/config\/(?!secret_file)\w+)\.ts$/;

/** Calls forbidden in {@linkcode RUNS_AS_ROOT}, because the node's user could have tampered with the path. */
export const FILE_WORDS: ReadonlyMap<string, RegExp> = new Map([
  [
    "open a file",
    /\bDeno\.(?:open|create|read|write|copyFile)|\b(?:readTextFileIfExists|writeFileDurably)\(/,
  ],
  [
    "change a file",
    /\bDeno\.(?:mkdir|remove|rename|chmod|truncate|symlink|link)/,
  ],
  ["start a program", /\bDeno\.Command\b/],
]);

/** The folders that are shipped. */
export const SHIPPED = /^(?:main\.ts|(?:base|cli|pg|raft|server)\/)/;

/** Privileged calls, forbidden in shipped code outside {@linkcode ROOTS_FOLDER}. */
export const ROOTS_WORDS: ReadonlyMap<string, RegExp> = new Map([
  // Changing only the group is allowed: any user may assign a file to one of their own groups.
  ["chown", /\b[lf]?chown(?:Sync)?\b(?!\(\w+, null,)/i],
  ["setuid", /\bset(?:re|res|fs|e)?[ug]id\b|\b(?:init|set)groups\b/],
  ["a child's uid", /\buid: (?:\w+\??\.)+uid\b/],
]);

/** A longer function must be split. Tables and switches do not count. Tests and their kits are exempt. */
export const MAX_FUNCTION_LINES = 120;

/** A longer file must be split. Tables and switches do not count. Tests and their kits are exempt. */
export const MAX_FILE_LINES = 1000;

/**
 * The location of the agent's own SQL. The extension's SQL in `pg/sql` is exempt: each of its functions sets its
 * `search_path`, which that folder's tests check.
 */
export const SQL_FOLDERS: readonly string[] = ["pg", "server"];
export const NO_SQL_FOLDERS: readonly string[] = ["pg/sql"];

/** SQL keywords that may precede a parenthesis, and types built into the grammar. Neither uses the search path. */
export const SQL_GRAMMAR: ReadonlySet<string> = new Set(
  ("all and any array as by case coalesce distinct else exists extract filter from greatest group in into join least " +
    "not nullif on operator or over row select set then union update using values when where with " +
    "bigint bit boolean int integer smallint").split(" "),
);

/**
 * The folders of `server/`, lowest first. A folder imports only folders before it, so there is no cycle between
 * them. A folder that is not listed may not exist.
 */
export const SERVER_FOLDERS: readonly string[] = [
  "schemas",
  "os_user",
  "request",
  "state",
  "observe",
  "http",
  "config",
  "join",
  "postgres",
  "store",
  "backup",
  "router",
  "inspect",
  "overview",
  "page",
  "api",
  "peers",
  "sql",
  "node",
  "init",
  "import",
  "adopt",
];

/** File names that mark a test kit. Such a file belongs in {@linkcode KITS_FOLDER}. */
export const KIT_FILE_NAME = /(?:[/_](?:kit|fixtures)|\/test_\w+)\.ts$/;

/** The folder whose state is split into parts that only their owner files write. */
export const OWNED_STATE_FOLDER = "pg/agent";
