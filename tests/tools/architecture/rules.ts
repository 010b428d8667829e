/**
 * The allowed imports of each top-level folder. Imports within a folder, of packages and of built-ins are not
 * restricted here. Every top-level folder must be listed.
 */
export const ARROWS: ReadonlyMap<string, readonly string[]> = new Map([
  ["main.ts", ["cli"]],
  ["cli", ["server", "base"]],
  ["server", ["raft", "pg", "base"]],
  ["raft", ["base"]],
  ["pg", ["base"]],
  ["base", []],
  ["sim", ["raft", "pg", "base"]],
  ["std", []],
  ["packaging", ["cli", "server", "base"]],
  // The kits that start real nodes. A kit in testing/raft follows the row of raft, and so on.
  ["testing", ["cli", "server", "raft", "pg", "base", "sim"]],
  ["tests", ["cli", "server", "raft", "pg", "base", "sim", "testing"]],
  ["bench", ["cli", "server", "raft", "pg", "base", "sim", "testing"]],
  ["examples", ["server", "raft", "pg", "base"]],
]);

/** The depth limit for imports from another top-level folder: `raft/mod.ts` and `raft/core/mod.ts`, nothing deeper. */
export const MAX_DOOR_DEPTH = 2;

/** The folder of the test kits. It mirrors the product: the kits for `raft/core` are in `testing/raft/core`. */
export const KITS_FOLDER = "testing";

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

/** A longer function must be split. Tests and their kits are exempt. */
export const MAX_FUNCTION_LINES = 70;

/** A longer file must be split. Tests and their kits are exempt. */
export const MAX_FILE_LINES = 500;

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

/** Folders in which every file may import a test kit. Elsewhere only tests may. */
export const KIT_USERS: readonly string[] = [KITS_FOLDER, "tests", "bench"];

/** Folders whose exported names need not be unique: `std` must use the names of the packages that it replaces. */
export const FOREIGN_NAME_FOLDERS: readonly string[] = ["std"];

/** The folder whose state is split into parts that only their owner files write. */
export const OWNED_STATE_FOLDER = "pg/agent";

/** Shipped code may not have this many identical significant lines in a row twice. */
export const MIN_REPEATED_LINES = 6;

/** The repeats that stay: their files, a text from their first lines, and the reason. */
export const ALLOWED_REPEATS: readonly {
  readonly paths: readonly string[];
  readonly containing: string;
  readonly reason: string;
}[] = [
  {
    paths: ["pg/sql/execute_sql.ts"],
    containing: "IF NOT waits THEN",
    reason:
      "The scripts of two released versions: a change to one must not reach the other",
  },
  {
    paths: ["raft/http/fault_injector.ts"],
    containing: "go: FrameCallback<T>",
    reason: "The parameters of two functions, one for each direction",
  },
  {
    paths: [
      "server/config/settings.ts",
      "server/config/postgresql_settings.ts",
    ],
    containing: 'key: "tls_key"',
    reason: "Rows of two independent settings",
  },
  {
    paths: ["cli/ctl/member_tasks.ts"],
    containing: "NODE and --all",
    reason: "Rows of two commands with the same arguments",
  },
];
