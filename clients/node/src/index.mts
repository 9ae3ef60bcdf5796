// `import` and `require` share one copy of the code, so that `instanceof` works in programs that use both.
export * from "./index.js";
