/**
 * Pure code knows members only by their IDs, and writes `node 5`, `nodes 2, 3` or `pgraft ctl logs 5`. These functions
 * put the names in, where pgraft's own sentences reach people. Never give them a user's data.
 *
 * @module
 */

/** Undefined for an ID that has no known name. */
export type NameOf = (id: number) => string | undefined;

const NODE_COMMAND =
  "start|stop|logs|maintenance|cancel|terminate|restart|reinit|explain|failover|switchover|remove|query -m|session list";
const MENTION = new RegExp(
  // What a sentence quotes may be the name of a database, or a statement. It matches only to be skipped.
  String.raw`"[^"\n]*"|(?<!\w)'[^'\n]*'|` +
    // A colour's escape sequence ends with a letter.
    String.raw`(?<!\w(?<!\dm))(?<word>[Nn]ode |[Nn]odes (?:\d+(?:, | and ))*|` +
    String.raw`(?<command>pgraft ctl (?:nodes |session )?(?:${NODE_COMMAND}) ))\d+(?![\w-]|[.:]\d)`,
  "g",
);
/** The fields of the API's answers that hold sentences. */
const PROSE_FIELDS = new Set(
  "text title next why detail trouble command rules gave_up possible_loss damage problems warnings".split(" "),
);

export function withNodeNames(text: string, nameOf: NameOf): string {
  return text.replace(MENTION, (mention, word?: string, command?: string) => {
    if (word === undefined) return mention;
    const ids = mention.slice(command?.length ?? mention.indexOf(" ") + 1);
    const names = ids.match(/\d+/g)?.map((id) => nameOf(Number(id))) ?? [];
    // A name of digits would be read as an ID, and an argument must be one word.
    if (names.some((name) => !name || /^\d+$/.test(name) || command && name.includes(" "))) return mention;
    return (command ?? "") + ids.replace(/\d+/g, () => names.shift() ?? "");
  });
}

/** Copies a text or JSON, with names in its sentences. */
export function withNodeNamesIn<T>(json: T, nameOf: NameOf): T {
  const copy = (value: unknown, isProse: boolean): unknown => {
    if (typeof value === "string") return isProse ? withNodeNames(value, nameOf) : value;
    if (Array.isArray(value)) return value.map((one) => copy(one, isProse));
    if (typeof value !== "object" || value === null) return value;
    return Object.fromEntries(Object.entries(value).map(([key, one]) => [key, copy(one, PROSE_FIELDS.has(key))]));
  };
  return copy(json, true) as T;
}
