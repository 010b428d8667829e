/**
 * What all components of an agent share: its dependencies, its durable state and its reports. Start with `context.ts`
 * and `ports.ts`.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg/cluster, pg/instance, pg/policy, pg/protocol, pg/upgrade.
 *
 * @module
 */
