-- One of each kind of object that a dump must carry in both directions.
create extension pgcrypto;
create extension "uuid-ossp";
create schema sales;
create schema "Odd Names";
create type sales.state as enum ('new', 'paid', 'it''s late');
create domain sales.amount as numeric(12, 2) default 0 not null check (value >= 0);
create domain email as varchar(80) constraint has_at check (value like '%@%');
create sequence sales.invoices start 1000 increment 10 maxvalue 99990 cache 5 cycle;
create sequence countdown as smallint increment -1;

create table customers (
  id serial primary key,
  token uuid not null default uuid_generate_v4(),
  name text not null check (length(name) > 0),
  email email unique,
  referrer integer references customers on delete set null,
  tags text[] not null default '{}',
  details jsonb default '{"vip": false}',
  joined timestamptz(3) not null default now(),
  folded text generated always as (lower(name)) stored
) with (fillfactor = 80);
create table sales.orders (
  id bigint generated always as identity (start 100) primary key,
  customer integer not null references customers on update cascade deferrable initially deferred,
  invoice bigint default nextval('sales.invoices'),
  state sales.state not null default 'new',
  total sales.amount,
  period interval,
  code char(3) check (code in ('EUR', 'USD')),
  receipt bytea,
  unique (customer, id),
  constraint one_invoice unique nulls not distinct (invoice) include (total)
);
create table sales.lines (
  customer integer,
  "order" bigint,
  position smallint default 1,
  quantity integer not null check (quantity between 1 and 99),
  price double precision,
  cost double precision generated always as (quantity * price) virtual,
  primary key ("order", position),
  foreign key (customer, "order") references sales.orders (customer, id) match full on delete cascade
);
create table "Odd Names"."_Log ""2""" ("select" date, "Zoë" integer default 1 references customers on delete set default);
create table archive (like sales.lines including all);

create unique index on customers (lower(email)) where referrer is null;
create index on customers (name text_pattern_ops, email varchar_pattern_ops);
create index on customers ((details ->> 'city'), joined desc nulls last);
create index open_orders on sales.orders (customer desc) include (total) where state = 'new' and total > 10;

insert into customers (token, name, email, referrer, tags, joined) values
  ('00000000-0000-0000-0000-000000000001', 'Zoë', 'zoe@example.com', null, '{a,"b c"}', '2026-01-02 03:04:05.678Z'),
  ('00000000-0000-0000-0000-000000000002', e'Tab\tand \\', null, 1, '{}', '1999-12-31Z');
insert into sales.orders (customer, state, total, period, code, receipt) values
  (1, 'paid', 19.9, '1 month 2 days', 'EUR', '\x00ff'), (2, 'it''s late', 5, null, null, null);
insert into sales.lines values (1, 100, 1, 2, 9.95), (2, 101, 1, 1, 5);
insert into "Odd Names"."_Log ""2""" values ('2026-02-28', 2), ('2026-02-28', 2);
insert into archive values (9, 9, 9, 9, 9);
alter table archive add foreign key (customer) references customers on delete restrict not valid;
alter table archive add constraint cheap check (price < 5) not valid;

create view sales.open as select id, customer, total from sales.orders where state <> 'paid';
create view debtors as
  select c.name, sum(o.total) as debt from customers c join sales.open o on o.customer = c.id group by c.name;
create materialized view sales.totals as select state, count(*) as orders from sales.orders group by state;
create unique index on sales.totals (state);

comment on schema sales is 'Orders';
comment on type sales.state is 'In order';
comment on table customers is 'People''s accounts';
comment on column customers.email is 'Optional';
comment on constraint one_invoice on sales.orders is 'Required by law';
comment on index sales.open_orders is 'For reminders';
comment on view debtors is 'Unpaid totals';
grant usage on schema sales to application_reader;
grant select on customers, sales.open to application_reader;
