// Prints what knex gets from migrations, writes and transactions. Argument: a URL.

import connect from 'knex';

const migrations = {
  create: {
    up: (db) =>
      db.schema.createTable('stock', (table) => {
        table.increments();
        table.string('name', 20).notNullable().unique();
        table.integer('n').defaultTo(0).checkBetween([0, 999]);
        table.enu('state', ['new', 'used']).defaultTo('new').index();
        table.jsonb('details');
        table.timestamps(true, true);
      }),
    down: (db) => db.schema.dropTable('stock'),
  },
  extend: {
    up: (db) =>
      db.schema.alterTable('stock', (table) => {
        table.decimal('price', 8, 2).notNullable().defaultTo(1.5);
        table.renameColumn('n', 'pieces');
      }),
    down: (db) =>
      db.schema.alterTable('stock', (table) => {
        table.renameColumn('pieces', 'n');
        table.dropColumn('price');
      }),
  },
  archive: {
    up: async (db) => {
      await db.schema.renameTable('stock', 'archive');
      await db.schema.alterTable('archive', (table) => table.uuid('token').defaultTo(db.fn.uuid()));
      await db('archive').where('pieces', 0).delete();
    },
    down: (db) => db.schema.renameTable('archive', 'stock'),
  },
};
const migrationSource = {
  getMigrations: async () => Object.keys(migrations),
  getMigrationName: (name) => name,
  getMigration: async (name) => migrations[name],
};
const knex = connect({ client: 'pg', connection: process.argv[2], migrations: { migrationSource } });
const show = (title, value) => console.log(title, JSON.stringify(value));
const showError = (error) => show('error', [error.code, error.table, error.constraint]);
const firstPage = (db) => db('stock').select('name', 'n', 'state', 'details').orderBy('name').limit(6);

show('migrated', await knex.migrate.up());
show('inserted', await knex('stock').insert([{ name: 'a', details: { size: 1 } }, { name: 'b' }], ['id', 'n']));
show('merged', await knex('stock').insert({ name: 'a', n: 5 }, ['id', 'n']).onConflict('name').merge());
show('ignored', await knex('stock').insert({ name: 'b' }, ['id']).onConflict().ignore());
const parts = Array.from({ length: 250 }, (_, n) => ({ name: `part ${n}`, n }));
show('batch', await knex.batchInsert('stock', parts, 100).returning('n'));

await knex.transaction(async (outer) => {
  const { id } = await outer('stock').where({ name: 'a' }).forUpdate().first();
  show('decremented', await outer('stock').where({ id }).decrement('n', 2));
  await outer.transaction((inner) => inner('stock').insert([{ name: 'c' }, { name: 'a' }])).catch(showError);
  show('deleted', await outer('stock').where('n', '>', 100).delete());
  show('inside', await firstPage(outer));
  show('outside', await firstPage(knex));
});
await knex
  .transaction(async (failing) => {
    await failing('stock').where({ name: 'b' }).delete();
    await failing('stock').where({ name: 'a' }).update({ state: 'lost' });
  })
  .catch(showError);
show('by JSON', await firstPage(knex).whereJsonSupersetOf('details', { size: 1 }));

show('migrated', await knex.migrate.latest());
show('archived', await knex('archive').countDistinct('token'));
show('reverted', await knex.migrate.down());
show('columns', Object.entries(await knex('stock').columnInfo()).sort());
show('sums', await knex('stock').select('state').count().sum('pieces').max('price').groupBy('state'));
show('reverted', await knex.migrate.down());
show('rows', await firstPage(knex));
show('reverted', await knex.migrate.rollback({}, true));
show('exists', await knex.schema.hasTable('stock'));
await knex.destroy();
