// Prints the exported names of a JavaScript client with their parameters, in the form that clients.py describes. TypeScript reads the
// declarations, and a function or class counts only if the module really exports it.

import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";

const ts = createRequire(join(process.env.ONCEWARD_SDK_JAVASCRIPT, "package.json"))("typescript");
const directory = process.argv[2];
const entries = Object.entries(JSON.parse(readFileSync(join(directory, "package.json"), "utf8")).exports);
const program = ts.createProgram(entries.map(([, { types }]) => join(directory, types)), { module: ts.ModuleKind.NodeNext, strict: true });
const checker = program.getTypeChecker();

/** Of several overloads, the last one is the most general. */
function parameters(type) {
  const signature = [...type.getCallSignatures(), ...type.getConstructSignatures()].at(-1);
  return (signature?.declaration?.parameters ?? []).map((it) => [it.name.getText(), ["place"], !it.questionToken && !it.dotDotDotToken]);
}

const names = {};
for (const [entry, files] of entries) {
  const module = await import(join(directory, files.default));
  for (const exported of checker.getExportsOfModule(checker.getSymbolAtLocation(program.getSourceFile(join(directory, files.types))))) {
    const symbol = exported.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported;
    if (symbol.flags & ts.SymbolFlags.Value && !(exported.name in module)) continue;
    const path = `onceward-client${entry.slice(1)}: ${exported.name}`;
    const members = checker.getPropertiesOfType(checker.getDeclaredTypeOfSymbol(symbol));
    const own = members.filter((it) => it.declarations?.[0].getSourceFile().fileName.startsWith(directory));
    names[path] = parameters(checker.getTypeOfSymbol(symbol));
    for (const member of own) names[`${path}.${member.name}`] = parameters(checker.getTypeOfSymbol(member));
  }
}
console.log(JSON.stringify(names));
