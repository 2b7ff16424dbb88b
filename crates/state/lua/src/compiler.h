/* Precedes each source file of Lua, to replace the system's pow with the one in compiler.rs. */

#include <math.h>

double breccia_lua_pow(double base, double exponent);
#define pow breccia_lua_pow
