/** Options of patronictl and ramctrl, and ours. They apply where a command has no option of that name. */
export const OTHER_OPTIONS: ReadonlyMap<string, string> = new Map([
  ["-f", "--force"],
  ["--force", "--yes"],
  ["-u", "--api"],
  ["--api-url", "--api"],
  ["--format", "--output"],
  ["--scheduled", "--at"],
  ["--primary", "--leader"],
  ["--target-node", "--candidate"],
  ["-v", "--wide"],
  ["--verbose", "--wide"],
  ["-e", "--wide"],
  ["--extended", "--wide"],
  ["-W", "--watch"],
]);

/** Options of ramctrl that stand for an argument here, with the placeholders that they can fill. */
export const ARGUMENT_OPTIONS: ReadonlyMap<string, readonly string[]> = new Map(
  [
    ["--node-id", ["ID", "NODE", "TARGET"]],
    ["--node", ["NODE", "TARGET"]],
    ["--address", ["HOST[:PORT]"]],
    ["--host", ["HOST[:PORT]"]],
    ["--port", ["PORT"]],
  ],
);

/** Flags of commands that may stand before the command, as in ramctrl. */
export const EARLY_FLAGS: readonly string[] = [
  "-n",
  "--dry-run",
  "-f",
  "--force",
  "-v",
  "--verbose",
];

/** Commands of repmgr, pg_autoctl, etcdctl, kubectl cnpg and others, and our nearest. */
export const OTHER_COMMANDS: ReadonlyMap<string, string> = new Map(
  Object.entries({
    "ctl list": ["ls", "ps", "members", "state"],
    "ctl nodes": ["member"],
    "ctl health": ["endpoint", "ping"],
    "ctl doctor": ["check", "diagnose", "crosscheck", "matrix"],
    "ctl top": ["activity", "sessions", "locks"],
    "ctl dsn": ["uri"],
    "ctl sql": ["shell", "connect"],
    "ctl switchover": ["perform", "stepdown"],
    "ctl transfer": ["move-leader"],
    "ctl reinit": ["clone", "rebuild", "reinitialize", "resync"],
    "ctl resume": ["unpause"],
    "ctl maintenance": ["cordon", "uncordon", "enable", "disable"],
    "ctl stop": ["fencing", "hibernate"],
    "ctl nodes remove": ["drop", "unregister"],
    "ctl join-token": ["register", "join"],
    "ctl config set": ["update-config", "settings"],
    "ctl user create": ["createuser", "role"],
    "ctl database create": ["createdb"],
    "ctl kv": ["get", "put", "del"],
    "wipe": ["destroy"],
  }).flatMap(([ours, words]) => words.map((word) => [word, ours] as const)),
);
