// Prints the public items of a TypeScript package as `subject: member` lines. `get(1)` means that `get` can be called
// with one argument. This is CommonJS so that the compiler is found through NODE_PATH.
const path = require("node:path");
const ts = require("typescript");

const root = path.resolve(process.argv[2]);
const entryPoints = Object.entries(require(path.join(root, "package.json")).exports).map(([name, built]) => ({
  name,
  source: path.join(root, built.replace("dist", "src").replace(/\.js$/, ".ts")),
}));
const program = ts.createProgram(
  entryPoints.map(({ source }) => source),
  { strict: true, target: ts.ScriptTarget.ES2022, module: ts.ModuleKind.NodeNext, types: [] },
);
const checker = program.getTypeChecker();

for (const { name, source } of entryPoints) {
  for (const exported of checker.getExportsOfModule(checker.getSymbolAtLocation(program.getSourceFile(source)))) {
    const symbol = exported.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported;
    const print = (member) => console.log(`${exported.name}: ${member}`);
    print(`exported from ${name}`);
    if (symbol.flags & ts.SymbolFlags.Type) {
      printType(checker.getDeclaredTypeOfSymbol(symbol), print);
    }
    if (symbol.flags & ts.SymbolFlags.Value && !exported.declarations.some(ts.isTypeOnlyImportOrExportDeclaration)) {
      print("value");
      printType(checker.getTypeOfSymbol(symbol), (member) => print(`static ${member}`));
    }
  }
}

function printType(type, print) {
  if (type.isUnion()) {
    for (const alternative of type.types) {
      print(checker.typeToString(alternative));
    }
    return;
  }
  printCalls("call", type.getCallSignatures(), print);
  printCalls("new", type.getConstructSignatures(), print);
  for (const property of type.getProperties().filter(isPublic)) {
    // The name of a property such as `[Symbol.iterator]` ends in a number that differs between runs.
    const name = property.name.replace(/@\d+$/, "");
    print(name);
    printCalls(name, checker.getTypeOfSymbol(property).getNonNullableType().getCallSignatures(), print);
  }
}

function printCalls(name, signatures, print) {
  for (const { parameters, minArgumentCount } of signatures) {
    for (let count = minArgumentCount; count <= parameters.length; count++) {
      print(`${name}(${count})`);
    }
  }
}

function isPublic({ name, declarations = [] }) {
  const isOwn = (declaration) => declaration.getSourceFile().fileName.startsWith(root);
  const isHidden = (declaration) =>
    ts.getCombinedModifierFlags(declaration) & ts.ModifierFlags.NonPublicAccessibilityModifier;
  return !name.startsWith("#") && declarations.some((declaration) => isOwn(declaration) && !isHidden(declaration));
}
