/**
 * The commands that set up a new node: `init`, `adopt` and `import`.
 *
 * Start with `init.ts`. `questions.ts` and `next_steps.ts` have the prompts and instructions that they share.
 *
 * May import: base, cli/ctl, cli/framework, cli/local, server.
 *
 * @module
 */
