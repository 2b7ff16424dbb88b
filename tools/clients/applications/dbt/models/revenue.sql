{{ config(materialized='table', indexes=[{'columns': ['name'], 'unique': true}]) }}
select name, count(*) as orders, sum(total) as total from {{ ref('sales') }} group by name
