create table orders (id integer primary key, customer integer, total numeric(8, 2), changed timestamp);
insert into orders values (1, 1, 19.90, '2026-03-01'), (2, 2, 5, '2026-03-02');
